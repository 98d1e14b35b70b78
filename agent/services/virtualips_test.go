package services

import (
	"maps"
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/reads"
)

// A Service may have more external addresses than there are stand-ins. The stand-ins of unused addresses are reclaimed.
func TestMoreAddressesThanStandIns(t *testing.T) {
	g := &reads.Graph{}
	wanted := reads.NewTable[netip.Addr, []string](g)
	v := newVirtualIPs(g, wanted.Table)
	reads.Each(wanted.Table, netip.Addr.Compare, v.allocate)
	first := netip.MustParseAddr("198.18.0.0")
	last := first
	for range maxVirtualIPs {
		wanted.Set(last, []string{"default/web"})
		last = last.Next()
	}
	wanted.Set(last, []string{"default/web"})
	g.Settle()
	if v.standIns.Len() != maxVirtualIPs || v.standIns.Has(last) {
		t.Fatalf("%d addresses have a stand-in, the one too many has %s", v.standIns.Len(), v.standIns.Get(last))
	}
	was := v.standIns.Get(first)
	wanted.Delete(first)
	g.Settle()
	if v.standIns.Get(last) != was {
		t.Errorf("%s has %s, and %s is free", last, v.standIns.Get(last), was)
	}
}

func TestUnusedIPv6StandInsAreLimited(t *testing.T) {
	g := &reads.Graph{}
	wanted := reads.NewTable[netip.Addr, []string](g)
	v := newVirtualIPs(g, wanted.Table)
	reads.Each(wanted.Table, netip.Addr.Compare, v.allocate)
	lasting := netip.MustParseAddr("2001:db8::1")
	wanted.Set(lasting, []string{"default/lasting"})
	ip := lasting
	for range maxVirtualIPs + 10 {
		ip = ip.Next()
		wanted.Set(ip, []string{"default/passing"})
		g.Settle()
		wanted.Delete(ip)
	}
	if len(v.taken) > maxVirtualIPs || !v.standIns.Has(lasting) {
		t.Errorf("%d stand-ins are taken, and the address in use has %s", len(v.taken), v.standIns.Get(lasting))
	}
}

// Namespaces that want more stand-ins than there are do not keep a later namespace from getting its own. They share
// the rest evenly, and get the stand-ins back when the later one leaves.
func TestNamespacesShareStandIns(t *testing.T) {
	g := &reads.Graph{}
	wanted := reads.NewTable[netip.Addr, []string](g)
	services := reads.NewTable[string, *corev1.Service](g)
	v := newVirtualIPs(g, wanted.Table)
	g.Rule(func() { v.applyQuotas(services.Table) })
	reads.Each(wanted.Table, netip.Addr.Compare, v.allocate)
	next := netip.MustParseAddr("198.18.0.0")
	addresses := map[string][]netip.Addr{}
	create := func(key string, count int) {
		created := metav1.Unix(int64(services.Len()), 0)
		services.Set(key, &corev1.Service{ObjectMeta: metav1.ObjectMeta{CreationTimestamp: created}})
		for range count {
			wanted.Set(next, []string{key})
			addresses[key] = append(addresses[key], next)
			next = next.Next()
		}
	}
	expect := func(want map[string]int) {
		t.Helper()
		g.Settle()
		got := map[string]int{}
		standIns := map[netip.Addr]bool{}
		for key, list := range addresses {
			for _, ip := range list {
				if wanted.Has(ip) && v.standIns.Has(ip) {
					got[key]++
					standIns[v.standIns.Get(ip)] = true
				}
			}
		}
		if !maps.Equal(got, want) || len(standIns) != maxVirtualIPs {
			t.Fatalf("Services have %v of %d different stand-ins, want %v", got, len(standIns), want)
		}
	}
	const half = maxVirtualIPs / 2
	create("one/old", half)
	create("one/young", half)
	expect(map[string]int{"one/old": half, "one/young": half})
	create("two/all", maxVirtualIPs)
	expect(map[string]int{"one/old": half, "two/all": half})
	create("shop/web", 2)
	expect(map[string]int{"one/old": half - 1, "two/all": half - 1, "shop/web": 2})
	for _, ip := range addresses["shop/web"] {
		wanted.Delete(ip)
	}
	expect(map[string]int{"one/old": half, "two/all": half})
}
