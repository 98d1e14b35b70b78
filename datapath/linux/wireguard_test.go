//go:build linux

package linux_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"towtank/datapath"
)

func hasWireGuard() bool {
	_, err := netlink.GenlFamilyGet("wireguard")
	return err == nil
}

// Moving or deleting an allowed IP does not affect the others, and leaves no temporary peer behind.
func TestAllowedIPs(t *testing.T) {
	n := start(t)
	if !hasWireGuard() {
		t.Skip("the kernel has no WireGuard: make test-guest runs this in a guest")
	}
	a := strings.Repeat("a", 42) + "A="
	b := strings.Repeat("b", 42) + "A="
	link := parse(t, datapath.KindLink, "dev wg type wireguard listen-port 10354 mtu 1500 up alias towtank:test")
	allowed := func(prefix, key string) datapath.Object {
		return parse(t, datapath.KindAllowedIP, prefix+" dev wg peer "+key)
	}
	objects := []datapath.Object{
		link, parse(t, datapath.KindWireGuardPeer, "peer "+a+" dev wg"),
		parse(t, datapath.KindWireGuardPeer, "peer "+b+" dev wg"),
		allowed("192.0.2.1/32", a), allowed("2001:db8::1/128", a), allowed("192.0.2.2/32", b),
	}
	n.mustApply(put(link), put(objects[3]), put(objects[4]),
		put(allowed("192.0.2.2/32", a)), put(allowed("192.0.2.3/32", a)))
	n.mustApply(put(objects[5]), del(allowed("192.0.2.3/32", a)))
	var want []string
	for _, o := range objects {
		want = append(want, string(o.Kind())+" "+o.String())
	}
	slices.Sort(want)
	compare(t, "after one address has moved and one has gone", want, n.dump())
	n.mustApply(del(link), del(objects[1]), del(objects[3]))
	compare(t, "without the link", nil, n.dump())
}
