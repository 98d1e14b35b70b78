//go:build linux

package linux_test

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/linux"
)

func TestCorpusDumpsBackEqual(t *testing.T) {
	n := start(t)
	pod := namespace(t, n.name+"-pod")
	n.run("ip", "addr", "add", "172.18.0.11/16", "dev", "eth0")
	n.run("ip", "addr", "add", "fd00:18::11/64", "dev", "eth0", "nodad")
	n.run("ip", "addr", "add", "172.20.0.1/16", "dev", "gw0") // the /16 makes the next hops reachable
	n.run("ip", "route", "add", "172.18.1.145", "dev", "eth0")
	// one of our routes uses this foreign device
	n.run("ip", "link", "add", "mgmt", "type", "veth", "peer", "name", "mgmt-far")
	n.run("ip", "link", "set", "mgmt", "up")
	n.run("ip", "link", "add", "side0", "type", "veth", "peer", "name", "side0-far") // the card of a pool's subnet
	n.run("ip", "link", "set", "side0", "up")
	// Use the agent's order: a route via a gateway comes after the route to that gateway.
	objects := datapath.Arranged(corpus(t), func(o datapath.Object) int {
		if r, ok := o.(host.Route); ok && r.Via.IsValid() {
			return 1
		}
		return 0
	})
	for i, o := range objects {
		// Create the devices that a user, another plugin or a driver would provide.
		if l, ok := o.(host.Link); ok && l.Type == host.LinkDevice && l.Name != "gw0" {
			n.run("ip", "link", "add", l.Name, "type", "veth", "peer", "name", fmt.Sprint("made-", i))
		}
	}
	if !hasWireGuard() {
		t.Log("this kernel has no WireGuard: the scenarios of make test-guest read those objects back")
		objects = slices.DeleteFunc(objects, func(o datapath.Object) bool { return host.OnLink(o, "towtank-wg") })
	}
	if !n.hasVLAN() {
		t.Log("this kernel has no VLAN devices: ext.20 is a veth of somebody else's here")
		n.run("ip", "link", "add", "ext.20", "type", "veth", "peer", "name", "ext.20-far")
		for i, o := range objects {
			if l, ok := o.(host.Link); ok && l.Type == host.LinkVLAN {
				l.Type = host.LinkDevice
				l.VLANID = 0
				l.Parent = ""
				objects[i] = l
			}
		}
	}
	var want []string
	var puts, dels []datapath.Op
	for i, o := range objects {
		want = append(want, string(o.Kind())+" "+o.String())
		if l, ok := o.(host.Link); ok && l.Type == host.LinkVeth {
			p, err := host.NewPeer(host.Peer{
				Netns: pod, Name: "eth0", MTU: 1450,
				Addresses: []netip.Prefix{
					netip.MustParsePrefix("10.10.1.5/24"), netip.MustParsePrefix("fd00:10:1::5/64"),
				},
				Gateways: []netip.Addr{netip.MustParseAddr("10.10.1.1"), netip.MustParseAddr("fd00:10:1::1")},
			})
			if err != nil {
				t.Fatal(err)
			}
			l.Peer = p.String()
			objects[i] = l
		}
		puts = append(puts, put(objects[i]))
		dels = append([]datapath.Op{del(objects[i])}, dels...)
	}
	before := n.run("iptables-save") + n.run("ip", "-d", "addr")
	n.mustApply(puts...)
	slices.Sort(want)
	compare(t, "after the first time", want, n.dump())
	n.mustApply(puts...)
	compare(t, "after the second time", want, n.dump())
	for _, o := range objects {
		n.Check(o, func(err error) {
			if err != nil {
				t.Error(err)
			}
		})
	}
	n.Close()
	for len(n.loop) > 0 {
		(<-n.loop)()
	}
	n.open()
	// The health check listeners were closed with the Host.
	isHealth := func(s string) bool { return strings.HasPrefix(s, "health ") }
	compare(t, "after a restart", slices.DeleteFunc(slices.Clone(want), isHealth), n.dump())
	n.mustApply(dels...)
	compare(t, "after all was deleted", nil, n.dump())
	if after := n.run("iptables-save"); strings.Contains(after, "TOWTANK") {
		t.Errorf("left behind:\n%s\nbefore:\n%s", after, before)
	}
}

func compare(t *testing.T, when string, want, have []string) {
	t.Helper()
	for _, s := range want {
		if !slices.Contains(have, s) {
			t.Errorf("%s: missing %s", when, s)
		}
	}
	for _, s := range have {
		if !slices.Contains(want, s) {
			t.Errorf("%s: unexpected %s", when, s)
		}
	}
}

// If one op of an iptables or ipset batch is rejected, the other ops are still applied.
func TestOneRefusedDoesNotHoldUpOthers(t *testing.T) {
	n := start(t)
	texts := []string{
		"iptables -t nat -N TOWTANK-OUTPUT",
		"iptables -t nat -A TOWTANK-OUTPUT -m set --match-set TOWTANK-NONE dst,dst " +
			"-m comment --comment towtank-1 -j RETURN",
		"iptables -t nat -A TOWTANK-OUTPUT -d 10.0.0.1/32 -m comment --comment towtank-2 -j RETURN",
		"iptables -t nat -A TOWTANK-MISSING -d 10.0.0.1/32 -m comment --comment towtank-2 -j RETURN",
	}
	var ops []datapath.Op
	for _, s := range texts {
		ops = append(ops, put(parse(t, datapath.KindIPTables, s)))
	}
	for i, r := range n.apply(ops...) {
		if refused := r.Outcome == datapath.Refused; refused != (i%2 == 1) {
			t.Errorf("%s: %v %v", texts[i], r.Outcome, r.Err)
		}
	}
	compare(t, "what can be", []string{"iptables " + texts[0], "iptables " + texts[2]}, n.dump())

	set := parse(t, datapath.KindIPSet, "create TOWTANK-NODEPORT hash:ip,port family inet maxelem 65536")
	good := parse(t, datapath.KindIPSetEntry, "add TOWTANK-NODEPORT 172.18.0.11,tcp:80")
	bad := parse(t, datapath.KindIPSetEntry, "add TOWTANK-NODEPORT fd00::1,tcp:80")
	lost := parse(t, datapath.KindIPSetEntry, "add TOWTANK-LOST 172.18.0.11,tcp:80")
	for i, r := range n.apply(put(set), put(bad), put(good), put(lost)) {
		if refused := r.Outcome == datapath.Refused; refused != (i%2 == 1) {
			t.Errorf("set op %d: %v %v", i, r.Outcome, r.Err)
		}
	}
}

func TestAnnouncementIsSeenOnTheWire(t *testing.T) {
	n := start(t)
	far := namespace(t, n.name+"-far")
	n.run("ip", "link", "add", "up0", "address", "0a:00:00:00:00:01",
		"type", "veth", "peer", "name", "far0", "netns", far)
	n.run("ip", "link", "set", "up0", "up")
	ns, err := netns.GetFromName(far)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ns.Close() }()
	h, err := netlink.NewHandleAt(ns)
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	l, err := h.LinkByName("far0")
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range []string{"172.18.0.1/16", "fd00:18::1/64"} {
		p, err := netlink.ParseAddr(a)
		if err != nil {
			t.Fatal(err)
		}
		p.Flags = 2 // IFA_F_NODAD
		if err := h.AddrAdd(l, p); err != nil {
			t.Fatal(err)
		}
	}
	if err := h.LinkSetUp(l); err != nil {
		t.Fatal(err)
	}
	// A neighbour with a stale MAC address learns the new one from the announcement.
	old, _ := net.ParseMAC("0a:00:00:00:00:99")
	for _, ip := range []string{"172.18.0.50", "fd00:18::50"} {
		stale := &netlink.Neigh{
			LinkIndex: l.Attrs().Index, IP: net.ParseIP(ip), HardwareAddr: old, State: netlink.NUD_STALE,
		}
		if err := h.NeighSet(stale); err != nil {
			t.Fatal(err)
		}
	}
	learned := func() int {
		c := 0
		list, err := h.NeighList(l.Attrs().Index, netlink.FAMILY_ALL)
		if err != nil {
			t.Fatal(err)
		}
		for _, x := range list {
			if x.HardwareAddr.String() == "0a:00:00:00:00:01" {
				c++
			}
		}
		return c
	}
	for end := time.Now().Add(10 * time.Second); learned() < 2; {
		if time.Now().After(end) {
			t.Fatalf("%d of 2 neighbours learned the address", learned())
		}
		done := false
		announcements := []datapath.Announcement{
			{IP: netip.MustParseAddr("172.18.0.50"), Link: "up0"},
			{IP: netip.MustParseAddr("fd00:18::50"), Link: "up0"},
		}
		n.Announce(announcements, func(err error) {
			if err != nil {
				t.Fatal(err)
			}
			done = true
		})
		n.until("announced", func() bool { return done })
	}
	// lo has no neighbours, which is not an error
	for link, fails := range map[string]bool{"none0": true, "lo": false} {
		var failed error
		done := false
		n.Announce([]datapath.Announcement{{IP: netip.MustParseAddr("172.18.0.50"), Link: link}},
			func(err error) {
				failed = err
				done = true
			})
		n.until("announced", func() bool { return done })
		if fails != (failed != nil) {
			t.Errorf("announced on %s: %v", link, failed)
		}
	}
}

func TestEvents(t *testing.T) {
	n := start(t)
	n.mustApply(put(parse(t, datapath.KindAddress, "172.18.0.50/32 dev eth0 proto 116")))
	want := datapath.AddressEvent{Addr: netip.MustParseAddr("172.18.0.50"), Link: "eth0", Present: true}
	n.until("address", func() bool { return slices.Contains(n.addrs, want) })
	n.mustApply(del(parse(t, datapath.KindAddress, "172.18.0.50/32 dev eth0 proto 116")))
	want.Present = false
	n.until("address gone", func() bool { return slices.Contains(n.addrs, want) })
	n.run("ip", "link", "set", "eth0", "down")
	down := datapath.LinkEvent{Name: "eth0", Present: true}
	n.until("link down", func() bool { return slices.Contains(n.links, down) })
	n.run("ip", "link", "del", "gw0")
	n.until("link gone", func() bool { return slices.Contains(n.links, datapath.LinkEvent{Name: "gw0"}) })

	// A link that is renamed takes its addresses with it.
	n.mustApply(put(parse(t, datapath.KindAddress, "172.18.0.51/32 dev eth0 proto 116")))
	n.run("ip", "link", "set", "eth0", "name", "eth5")
	at := func(link string, present bool) datapath.AddressEvent {
		return datapath.AddressEvent{Addr: netip.MustParseAddr("172.18.0.51"), Link: link, Present: present}
	}
	n.until("address of the new name", func() bool { return slices.Contains(n.addrs, at("eth5", true)) })
	n.until("address of the old name gone", func() bool { return slices.Contains(n.addrs, at("eth0", false)) })
	n.until("old name gone", func() bool { return slices.Contains(n.links, datapath.LinkEvent{Name: "eth0"}) })
	n.run("ip", "link", "del", "eth5")
	n.until("address gone with its link", func() bool { return slices.Contains(n.addrs, at("eth5", false)) })
}

// Adding many rules at once does not overflow the notification socket. An overflow would post a GoneEvent with an empty
// key, and the agent would read the whole node again. A later removal is still reported.
func TestManyRulesAtOnce(t *testing.T) {
	n := start(t)
	ops := []datapath.Op{put(parse(t, datapath.KindIPTables, "iptables -t nat -N TOWTANK-POSTROUTING"))}
	for i := range 600 {
		rule := fmt.Sprintf("iptables -t nat -A TOWTANK-POSTROUTING ! -o gw0 -m mark --mark %#x/0x1fff "+
			"-m comment --comment towtank-100 -j SNAT --to-source 172.18.%d.%d", i+1, 2+i/200, i%200)
		ops = append(ops, put(parse(t, datapath.KindIPTables, rule)))
	}
	n.mustApply(ops...)
	// Flush the chain while the Host is idle. The resulting event arrives after any events from the transaction above.
	time.Sleep(time.Second) // longer than ownRestoreGrace
	n.run("iptables", "-t", "nat", "-F", "TOWTANK-POSTROUTING")
	n.until("rules gone", func() bool { return len(n.gone) > 0 })
	if want := []datapath.Key{{Kind: datapath.KindIPTables}}; !slices.Equal(n.gone, want) {
		t.Errorf("heard of as gone: %q, want %q", n.gone, want)
	}
}

// A thousand announcements share one packet socket, because closing a socket blocks the worker for 10 ms or more.
func TestManyAnnouncements(t *testing.T) {
	n := start(t)
	const many = 1000
	completed := 0
	for range many {
		n.Announce([]datapath.Announcement{{IP: netip.MustParseAddr("172.18.0.50"), Link: "eth0"}}, func(err error) {
			completed++
			if err != nil {
				t.Error(err)
			}
		})
	}
	n.until("announcements", func() bool { return completed == many })
	if sockets := n.run("tail", "-n", "+2", "/proc/net/packet"); len(strings.Split(sockets, " 0000 ")) != 2 {
		t.Errorf("after %d announcements, want one packet socket that stays open, got:\n%s", many, sockets)
	}
}

// On a kernel without IPv6 (ipv6.disable=1), a dump must not request IPv6 objects. The test kernel has IPv6, so the
// test adds IPv6 objects with our mark, and checks that the dump omits them.
func TestKernelWithoutIPv6(t *testing.T) {
	n := start(t)
	v4 := "100 from 10.0.0.0/8 lookup 100 proto 116"
	v6 := "100 from fd00::/8 lookup 100 proto 116"
	n.run("ip", "rule", "add", "pref", "100", "from", "10.0.0.0/8", "lookup", "100", "proto", "116")
	n.run("ip", "-6", "rule", "add", "pref", "100", "from", "fd00::/8", "lookup", "100", "proto", "116")
	n.run("ip", "-6", "route", "add", "blackhole", "fd00:99::/64", "proto", "116")
	n.run("ip6tables", "-t", "nat", "-N", "TOWTANK-X")
	if d := n.dump(); len(d) != 4 {
		t.Errorf("with IPv6: %v; want a rule (%s), one of IPv6 (%s), a route and a chain", d, v4, v6)
	}
	defer linux.WithoutIPv6()()
	if d := n.dump(); len(d) != 1 || !strings.Contains(d[0], "10.0.0.0/8") {
		t.Errorf("without IPv6: %v; want the rule of IPv4 alone", d)
	}
}

// A link is marked as ours by its group when it is created. Otherwise, an agent that is killed before it sets the alias
// would leave a link that looks foreign forever. A link without its alias appears in the dump, and can be written again
// or deleted. The kernel sends only two notifications until a link is up, which matters because ovs-vswitchd rescans
// all ports after each one.
func TestLinkIsOursFromTheFirstMoment(t *testing.T) {
	n := start(t)
	pod := namespace(t, n.name+"-pod")
	ns, err := netns.GetFromName(n.name)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ns.Close() }()
	updates := make(chan netlink.LinkUpdate, 1000)
	end := make(chan struct{})
	defer close(end)
	if err := netlink.LinkSubscribeWithOptions(updates, end, netlink.LinkSubscribeOptions{Namespace: &ns}); err != nil {
		t.Fatal(err)
	}
	p, err := host.NewPeer(host.Peer{
		Netns: pod, Name: "eth0", MTU: 1450, Addresses: []netip.Prefix{netip.MustParsePrefix("10.10.1.5/24")},
		Gateways: []netip.Addr{netip.MustParseAddr("10.10.1.1")},
	})
	if err != nil {
		t.Fatal(err)
	}
	l := parse(t, datapath.KindLink, "dev pod0 type veth mtu 1450 up alias towtank:x").(host.Link)
	l.Peer = p.String()
	n.mustApply(put(l))
	n.until("the event of the link", func() bool {
		return slices.Contains(n.links, datapath.LinkEvent{Name: "pod0", Up: true, Present: true})
	})
	seen := 0
	for up := false; !up; {
		select {
		case u := <-updates:
			if a := u.Attrs(); a.Name == "pod0" {
				seen++
				up = a.Flags&net.FlagUp != 0
				if a.Alias != "towtank:x" && (a.Alias != "" || a.Group != 11600) {
					t.Errorf("pod0 is there with alias %q and group %d", a.Alias, a.Group)
				}
			}
		case <-time.After(10 * time.Second):
			t.Fatalf("pod0 is not up; %d updates", seen)
		}
	}

	if seen != 2 {
		t.Errorf("the node heard of the link %d times until it was up", seen)
	}

	n.Close()
	n.run("ip", "link", "add", "half", "group", "11600", "type", "veth", "peer", "name", "far1")
	n.run("ip", "link", "add", "other", "type", "veth", "peer", "name", "far2")
	n.run("ip", "link", "set", "pod0", "alias", "")
	index, _, _ := strings.Cut(n.run("ip", "-o", "link", "show", "pod0"), ":")
	n.open()
	lost := slices.DeleteFunc(n.dump(), func(text string) bool { return !strings.Contains(text, host.AliasLost) })
	if len(lost) != 2 || !strings.Contains(lost[0], "dev half ") || !strings.Contains(lost[1], "dev pod0 ") {
		t.Errorf("links without an alias in the dump: %q, want half and pod0", lost)
	}
	n.mustApply(del(parse(t, datapath.KindLink, "dev half type veth mtu 1500 down alias "+host.AliasLost)))
	n.mustApply(put(l))
	if s := n.run("ip", "-o", "link", "show", "pod0"); !strings.HasPrefix(s, index+":") ||
		!strings.Contains(s, "alias towtank:x") {
		t.Errorf("want link %s with its alias again:\n%s", index, s)
	}
	if s := n.run("ip", "-o", "link"); strings.Contains(s, "half") || strings.Contains(s, "far1") ||
		!strings.Contains(s, "other") {
		t.Errorf("links after the one that nobody wants was deleted:\n%s", s)
	}
}

// Linux 5.10 does not store the protocol of addresses. A restarted agent must still recognise its own addresses, and
// leave foreign ones alone.
func TestKernelWithoutProtocolOfAddresses(t *testing.T) {
	defer linux.Before518()()
	n := start(t)
	ours := host.Address{Prefix: netip.MustParsePrefix("172.18.0.50/32"), Link: "eth0", Proto: 116}
	dumped := func() bool { return strings.Contains(strings.Join(n.dump(), "\n"), ours.String()) }
	there := func() bool { return strings.Contains(n.run("ip", "addr"), "172.18.0.50") }
	n.mustApply(put(ours))
	n.Close()
	n.open()
	if !dumped() {
		t.Error("the next agent does not know the address as its own")
	}
	n.mustApply(del(ours))
	if there() {
		t.Error("it was not deleted")
	}
	n.mustApply(put(ours))
	n.run("ip", "addr", "del", "172.18.0.50/32", "dev", "eth0")
	n.dump()
	n.run("ip", "addr", "add", "172.18.0.50/32", "dev", "eth0")
	if r := n.apply(put(ours)); r[0].Outcome != datapath.Refused || dumped() {
		t.Errorf("somebody else's address is taken for ours: %v", r[0])
	}
	n.mustApply(del(ours))
	if !there() {
		t.Error("somebody else's address was deleted")
	}
}
