//go:build linux

package daemon

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/onsi/gomega"

	"towtank/e2e/machine/namespace"
	"towtank/e2e/machine/space"
)

// A node in another subnet is reached through a router, so find resolves the router's MAC address.
func TestNeighbourBehindARouter(t *testing.T) {
	if err := namespace.Available(); err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" {
			t.Fatal(err)
		}
		// Skip where a developer has no root. In CI the test has failed above.
		t.Skip(err)
	}
	name := fmt.Sprintf("towtank-hop-%d", os.Getpid())
	s, err := space.New(name)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	router, err := space.New(name + "-router")
	if err != nil {
		t.Fatal(err)
	}
	defer router.Close()
	for _, c := range []struct {
		in   *space.Space
		args []string
	}{
		{s, []string{"ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "address",
			"02:00:00:00:00:fe",
			"netns", router.Name}},
		{router, []string{"ip", "addr", "add", "172.18.0.1/24", "dev", "eth0"}},
		{router, []string{"ip", "link", "set", "eth0", "up"}},
		{s, []string{"ip", "addr", "add", "172.18.0.11/24", "dev", "eth0"}},
		{s, []string{"ip", "link", "set", "eth0", "up"}},
		{s, []string{"ip", "route", "add", "172.19.0.0/16", "via", "172.18.0.1"}},
	} {
		if out, err := c.in.Run(c.args...); err != nil {
			t.Fatal(out, err)
		}
	}
	// A link drops what it sends until the kernel has noticed its carrier, and ARP repeats a request after a second.
	for _, end := range []*space.Space{s, router} {
		gomega.NewWithT(t).Eventually(end.Run).WithArguments("ip", "link", "show", "eth0").WithTimeout(time.Minute).
			Should(gomega.ContainSubstring("state UP"))
	}
	n := &neighbourResolver{ns: name, uplink: "eth0"}
	for _, ip := range []string{"172.18.0.1", "172.19.0.12", "172.19.0.13"} {
		hop, mac, ok := n.find(netip.MustParseAddr(ip))
		if !ok || hop != netip.MustParseAddr("172.18.0.1") || mac.String() != "02:00:00:00:00:fe" {
			t.Errorf("%s is reached through %s at %s (%t), want the router", ip, hop, mac, ok)
		}
	}
	run := func(in *space.Space, command string) {
		t.Helper()
		if out, err := in.Run(strings.Fields(command)...); err != nil {
			t.Fatal(out, err)
		}
	}
	// The address moves: the kernel has learned its new holder, but the old holder still replies to ARP requests.
	run(router, "ip link add holder link eth0 address 02:00:00:00:00:fd up type macvlan")
	run(router, "ip addr add 172.18.0.1/24 dev holder")
	run(router, "sysctl -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.holder.rp_filter=0")
	run(s, "ip neigh replace 172.18.0.1 dev eth0 lladdr 02:00:00:00:00:fd nud stale")
	for range 3 {
		if _, mac, _ := n.find(netip.MustParseAddr("172.18.0.1")); mac.String() != "02:00:00:00:00:fd" {
			t.Errorf("found %s, want the holder that announced the address", mac)
		}
	}
	run(router, "ip link del holder")
	if _, mac, _ := n.find(netip.MustParseAddr("172.18.0.1")); mac.String() != "02:00:00:00:00:fe" {
		t.Errorf("found %s, want the only machine that still replies", mac)
	}
	if hop, mac, ok := n.find(netip.MustParseAddr("172.18.0.99")); ok {
		t.Errorf("172.18.0.99 is nobody's, found %s at %s", hop, mac)
	}
}
