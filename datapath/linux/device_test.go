//go:build linux

package linux_test

import (
	"net/netip"
	"strings"
	"testing"

	"towtank/datapath/host"
)

// Another plugin has created a container's interface, with addresses and routes on both sides. The agent uses the link
// as a host.LinkDevice, and does not change those addresses and routes. The lowered MTU is not restored.
func TestInterfaceOfAnotherPlugin(t *testing.T) {
	n := start(t)
	pod := namespace(t, n.name+"-pod")
	inside := func(args ...string) string { return n.run(append([]string{"ip", "netns", "exec", pod}, args...)...) }
	n.run("ip", "link", "add", "veth1", "type", "veth", "peer", "name", "eth0", "netns", pod)
	n.run("ip", "link", "set", "veth1", "up")
	n.run("ip", "addr", "add", "10.20.0.1/32", "dev", "veth1")
	n.run("ip", "route", "add", "10.20.0.2", "dev", "veth1")
	inside("ip", "link", "set", "eth0", "up")
	inside("ip", "addr", "add", "10.20.0.2/24", "dev", "eth0")
	inside("ip", "route", "add", "default", "via", "10.20.0.1")
	routes := func() string {
		return n.run("ip", "-o", "-4", "addr", "show", "dev", "veth1") + n.run("ip", "route") + inside("ip", "route")
	}
	before := routes()

	peer, err := host.NewPeer(host.Peer{
		Netns: pod, Name: "eth0", MTU: 1400, Addresses: []netip.Prefix{netip.MustParsePrefix("10.20.0.2/24")},
	})
	if err != nil {
		t.Fatal(err)
	}
	link, err := host.NewLink(host.Link{
		Name: "veth1", Type: host.LinkDevice, MTU: 1400, Alias: host.AliasPrefix + "c1/eth0", Guard: true,
		Peer: peer.String(),
	})
	if err != nil {
		t.Fatal(err)
	}
	n.mustApply(put(link))
	if now := routes(); now != before {
		t.Errorf("addresses and routes were\n%s\nand are\n%s", before, now)
	}
	if s := inside("ethtool", "-k", "eth0"); !strings.Contains(s, "tx-checksumming: off") {
		t.Errorf("what the container sends has no checksums:\n%s", s)
	}
	check := func() (err error) {
		done := false
		n.Check(link, func(e error) {
			err = e
			done = true
		})
		n.until("check", func() bool { return done })
		return err
	}
	if err := check(); err != nil {
		t.Error(err)
	}
	inside("ip", "addr", "del", "10.20.0.2/24", "dev", "eth0")
	if err := check(); err == nil || !strings.Contains(err.Error(), "10.20.0.2/24") {
		t.Errorf("the container lost its address, and CHECK says: %v", err)
	}
	inside("ip", "addr", "add", "10.20.0.2/24", "dev", "eth0")
	inside("ip", "route", "add", "default", "via", "10.20.0.1")

	n.mustApply(del(link))
	if now := routes(); now != before {
		t.Errorf("addresses and routes were\n%s\nand are\n%s", before, now)
	}
	if d := n.dump(); len(d) != 0 {
		t.Errorf("left: %v", d)
	}
	if s := n.run("nft", "list", "tables"); strings.Contains(s, "veth1") {
		t.Errorf("its guard is left: %s", s)
	}
}

// A virtual function is moved into a container, and returned to the node when its representor's link is deleted. This
// also works if the kernel has already returned the device. A veth pair stands in for the virtual function and its
// representor.
func TestDeviceInContainer(t *testing.T) {
	n := start(t)
	pod := namespace(t, n.name+"-pod")
	n.run("ip", "link", "add", "vf0", "mtu", "1500", "type", "veth", "peer", "name", "rep0")
	inside := func(args ...string) string { return n.run(append([]string{"ip", "netns", "exec", pod}, args...)...) }
	peer, err := host.NewPeer(host.Peer{
		Device: "vf0", Netns: pod, Name: "eth0", MTU: 1400,
		Addresses: []netip.Prefix{netip.MustParsePrefix("10.10.1.5/24")},
		Gateways:  []netip.Addr{netip.MustParseAddr("10.10.1.1")},
	})
	if err != nil {
		t.Fatal(err)
	}
	link, err := host.NewLink(host.Link{
		Name: "rep0", Type: host.LinkDevice, MTU: 1400, Alias: host.AliasPrefix + "c1/eth0", Guard: true,
		Peer: peer.String(),
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, gone := range []bool{false, true} {
		n.mustApply(put(link))
		n.mustApply(put(link)) // a retry, as after a lost result
		config := inside("ip", "-o", "addr", "show", "dev", "eth0") + inside("ip", "route")
		if !strings.Contains(config, "10.10.1.5/24") || !strings.Contains(config, "default via 10.10.1.1") {
			t.Errorf("the container has\n%s", config)
		}
		n.Check(link, func(err error) {
			if err != nil {
				t.Error(err)
			}
		})
		(<-n.loop)()
		n.Close()
		for len(n.loop) > 0 {
			(<-n.loop)()
		}
		n.open() // the next process knows where the device is
		if gone {
			inside("ip", "link", "set", "eth0", "down")
			inside("ip", "link", "set", "eth0", "netns", n.name, "name", "dev17")
		}
		n.mustApply(del(link))
		s := n.run("ip", "-d", "link", "show", "dev", "vf0")
		if !strings.Contains(s, "mtu 1500") || strings.Contains(s, "alias") {
			t.Errorf("the node has the device back as %s", s)
		}
		if s := n.run("ip", "link", "show", "dev", "rep0"); strings.Contains(s, "alias") {
			t.Errorf("the representor is left as %s", s)
		}
	}
}

// If a Pod has renamed its interface, as KubeVirt does, an MTU change does not replace the veth.
func TestInterfaceThatItsPodRenamed(t *testing.T) {
	n := start(t)
	pod := namespace(t, n.name+"-pod")
	veth := func(mtu uint32) host.Link {
		peer, err := host.NewPeer(host.Peer{
			Netns: pod, Name: "eth0", MTU: int(mtu), Addresses: []netip.Prefix{netip.MustParsePrefix("10.10.1.5/24")},
		})
		if err != nil {
			t.Fatal(err)
		}
		link, err := host.NewLink(host.Link{
			Name: "a-1", Type: host.LinkVeth, MTU: int(mtu), Alias: host.AliasPrefix + "c1/eth0", Peer: peer.String(),
		})
		if err != nil {
			t.Fatal(err)
		}
		return link
	}
	n.mustApply(put(veth(1450)))
	if s := n.run("ip", "-6", "addr", "show", "a-1"); s != "" {
		t.Errorf("the node's side has an IPv6 address, and with that routes:\n%s", s)
	}
	inside := []string{"ip", "-n", pod, "link", "set"}
	n.run(append(inside, "eth0", "down")...)
	n.run(append(inside, "eth0", "name", "nic0", "up")...)
	n.mustApply(put(veth(1400)))
	if s := n.run("ip", "-n", pod, "link"); !strings.Contains(s, "nic0@") || strings.Contains(s, "eth0@") {
		t.Errorf("the Pod's interface nic0 was replaced:\n%s", s)
	}
	if s := n.run("ip", "link", "show", "a-1"); !strings.Contains(s, "mtu 1400") {
		t.Errorf("the node's side has its old MTU:\n%s", s)
	}
}

// An uplink of secondary interfaces is up while it is used, and afterwards as it was before.
func TestUplinkIsLeftAsItWas(t *testing.T) {
	n := start(t)
	n.run("ip", "link", "add", "spare", "type", "veth", "peer", "name", "wire")
	link, err := host.NewLink(host.Link{Name: "spare", Type: host.LinkDevice, Alias: host.AliasUplink, Guard: true})
	if err != nil {
		t.Fatal(err)
	}
	isUp := func() bool { return strings.Contains(n.run("ip", "link", "show", "spare", "up"), "spare") }
	for _, before := range []string{"down", "up"} {
		n.run("ip", "link", "set", "spare", before)
		n.mustApply(put(link))
		n.mustApply(put(link))
		if !isUp() {
			t.Error("it is down while it is used")
		}
		n.mustApply(del(link))
		if isUp() != (before == "up") {
			t.Errorf("it was %s, and is not any more", before)
		}
	}
}

// A guard's table outlives its link, but on some kernels the chain does not. A new link with the same name must still
// get a working guard.
func TestGuardOfAnEarlierLinkIsReplaced(t *testing.T) {
	n := start(t)
	n.run("nft", "add table netdev towtank-guard-spare; add chain netdev towtank-guard-spare ingress")
	n.run("ip", "link", "add", "spare", "type", "veth", "peer", "name", "wire")
	link, err := host.NewLink(host.Link{Name: "spare", Type: host.LinkDevice, Alias: host.AliasUplink, Guard: true})
	if err != nil {
		t.Fatal(err)
	}
	n.mustApply(put(link))
	if s := n.run("nft", "list", "table", "netdev", "towtank-guard-spare"); !strings.Contains(s, "policy drop") {
		t.Errorf("the guard drops nothing:\n%s", s)
	}
}

// A veth can disappear with its Pod's namespace before the CNI DEL. The next dump removes its guard, and keeps the
// guards of other links.
func TestGuardGoesAfterItsLink(t *testing.T) {
	n := start(t)
	for _, name := range []string{"stays", "goes"} {
		n.run("ip", "link", "add", name, "type", "veth", "peer", "name", name+"-wire")
		link, err := host.NewLink(host.Link{Name: name, Type: host.LinkDevice, Alias: host.AliasUplink, Guard: true})
		if err != nil {
			t.Fatal(err)
		}
		n.mustApply(put(link))
	}
	n.run("ip", "link", "del", "goes")
	n.dump()
	if s := strings.TrimSpace(n.run("nft", "list", "tables", "netdev")); s != "table netdev towtank-guard-stays" {
		t.Errorf("the tables are\n%s", s)
	}
}
