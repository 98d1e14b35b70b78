//go:build linux

package daemon

import (
	"net/netip"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/internal/agent/routerprobe"
)

// proberOf returns a prober for the given router on the node's link eth0.
func (n *routedNode) proberOf(router string) *routerProber {
	hop := routerprobe.NextHop{Link: "eth0", Router: netip.MustParseAddr(router)}
	return &routerProber{hop: hop, inNetns: n.witnesses.inNetns}
}

// A router that ignores pings replies to the probes, whatever addresses the node has. It is silent as soon as it is
// gone, although the node's neighbour table may still have it.
func TestRouterIsProbed(t *testing.T) {
	const noAddresses = "ip addr flush dev eth0"
	const multipath = "ip route add default nexthop via 192.0.2.2 nexthop via 192.0.2.1"
	for name, tt := range map[string]struct{ router, command string }{
		"IPv4 default route":             {"0.0.0.0", "ip route add default via 192.0.2.1"},
		"IPv4 default route over IPv6":   {"0.0.0.0", "ip -4 route add default via inet6 fe80::1 dev eth0"},
		"IPv4 multipath":                 {"0.0.0.0", multipath},
		"IPv6 default route":             {"::", "ip -6 route add default via fe80::1 dev eth0"},
		"IPv4 gateway":                   {"192.0.2.1", "ip link set eth0 up"},
		"IPv6 gateway":                   {"2001:db8::1", "ip link set eth0 up"},
		"IPv4 gateway in another subnet": {"192.0.2.1", noAddresses},
		"IPv6 gateway in another subnet": {"2001:db8::1", noAddresses},
	} {
		t.Run(name, func(t *testing.T) {
			g := NewWithT(t)
			n := newRoutedNode(t)
			n.run(n.node, tt.command)
			prober := n.proberOf(tt.router)
			g.Eventually(prober.probe, "1m").Should(Equal(routerprobe.Replies))
			n.run(n.router, "ip addr flush dev eth0")
			g.Expect(prober.probe()).To(Equal(routerprobe.Silent))
		})
	}
}

func TestDefaultRouteOfAnotherFamilyIsNotProbed(t *testing.T) {
	g := NewWithT(t)
	n := newRoutedNode(t)
	n.run(n.node, "ip -6 route add default via fe80::1 dev eth0")
	prober := n.proberOf("0.0.0.0")
	g.Expect(prober.probe()).To(Equal(routerprobe.Absent))

	n.run(n.node, "ip route add default via 192.0.2.1")
	g.Eventually(prober.probe, "1m").Should(Equal(routerprobe.Replies))
	n.run(n.node, "ip route del default")
	g.Eventually(prober.probe, "1m").Should(Equal(routerprobe.Absent))
}

// A request from a pool address would announce that address, and would give a holder other results than a standby.
func TestGatewayIsNotProbedFromAPoolAddress(t *testing.T) {
	g := NewWithT(t)
	n := newRoutedNode(t)
	n.run(n.node, "ip addr flush dev eth0", "ip addr add 192.0.2.50/24 dev eth0 noprefixroute")
	g.Eventually(n.proberOf("192.0.2.1").probe, "1m").Should(Equal(routerprobe.Replies))
	g.Expect(n.router.Run("ip", "neigh", "show")).NotTo(ContainSubstring("192.0.2.50"))
}
