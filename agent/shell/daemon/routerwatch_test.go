//go:build linux

package daemon

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	"golang.org/x/sys/unix"

	"towtank/agent/boundary/routerprobe"
	"towtank/datapath/advertise"
)

// proberOf returns a prober for the given router on the node's link eth0. The source may be "".
func (n *routedNode) proberOf(router, source string) *routerProber {
	hop := routerprobe.NextHop{Link: "eth0", Router: netip.MustParseAddr(router)}
	hop.Source, _ = netip.ParseAddr(source)
	p := &routerProber{hop: hop, inNetns: n.witnesses.inNetns}
	n.t.Cleanup(func() { p.sockets.keepOnly() })
	return p
}

// A router that ignores pings replies to the probes, whatever addresses the node has. It is silent as soon as it is
// gone, although the node's neighbour table may still have it.
func TestRouterIsProbed(t *testing.T) {
	const noAddresses = "ip addr flush dev eth0 scope global"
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
			prober := n.proberOf(tt.router, "")
			if tt.command == noAddresses {
				prober.hop.Source = netip.IPv4Unspecified()
			}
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
	prober := n.proberOf("0.0.0.0", "")
	g.Expect(prober.probe()).To(Equal(routerprobe.Absent))

	n.run(n.node, "ip route add default via 192.0.2.1")
	g.Eventually(prober.probe, "1m").Should(Equal(routerprobe.Replies))
	n.run(n.node, "ip route del default")
	g.Eventually(prober.probe, "1m").Should(Equal(routerprobe.Absent))
}

// A gateway with proxy ARP has no such address itself, and ignores requests from 0.0.0.0.
func TestGatewayWithProxyARPRepliesOnlyToTheHolder(t *testing.T) {
	g := NewWithT(t)
	n := newRoutedNode(t)
	n.run(n.node, "ip addr flush dev eth0", "ip addr add 192.0.2.50/32 dev eth0")
	n.run(n.router, "ip link add behind up type veth peer name end", "ip link set end up",
		"ip route add 192.0.2.254 dev behind", "sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.eth0.proxy_arp=1",
		"sysctl -w net.ipv4.neigh.eth0.proxy_delay=0")
	g.Eventually(n.proberOf("192.0.2.254", "192.0.2.50").probe, "1m").Should(Equal(routerprobe.Replies))
	g.Expect(n.proberOf("192.0.2.254", "0.0.0.0").probe()).To(Equal(routerprobe.Silent))
}

// The router must learn an address that the node has. A packet to any other would make the node send a Redirect.
func TestIPv6ProbeUsesAnAddressOfTheLink(t *testing.T) {
	g := NewWithT(t)
	n := newRoutedNode(t)
	n.run(n.node, "ip addr flush dev eth0")
	prober := n.proberOf("2001:db8::1", "")
	g.Expect(prober.probe()).NotTo(Equal(routerprobe.Replies))

	n.run(n.router, "ip neigh flush dev eth0")
	n.run(n.node, "ip addr add fe80::77/64 dev eth0 nodad")
	g.Eventually(prober.probe, "1m").Should(Equal(routerprobe.Replies))
	neighbours, err := n.router.Run("ip", "-6", "neigh", "show")
	g.Expect(strings.Split(strings.TrimSpace(neighbours), "\n"), err).To(ConsistOf(HavePrefix("fe80::77 ")))
}

func TestAWatchKeepsOneSocket(t *testing.T) {
	g := NewWithT(t)
	n := newRoutedNode(t)
	prober := n.proberOf("192.0.2.1", "")
	sockets := func() string {
		g.Eventually(prober.probe, "1m").Should(Equal(routerprobe.Replies))
		table, err := n.node.Run("cat", "/proc/thread-self/net/packet")
		g.Expect(strings.Count(table, "\n"), err).To(Equal(2), "want a header and one socket:\n%s", table)
		columns := strings.Fields(table)
		return columns[len(columns)-1] // the inode
	}
	first := sockets()
	n.run(n.node, "ip link set eth0 down")
	g.Expect(prober.probe()).To(Equal(routerprobe.Silent))
	n.run(n.node, "ip link set eth0 up")
	g.Expect(sockets()).To(Equal(first))
}

// Three standbys without an address in the gateway's subnet have lost the gateway. It returns, and checks its address
// for conflicts as RFC 5227 describes: any request for that address from 0.0.0.0 is one. After its announcement, the
// standbys must find it again without waiting for their next turn.
func TestGatewayWithConflictDetectionGetsItsAddress(t *testing.T) {
	const probeTime = 7 * time.Second // PROBE_WAIT, two times PROBE_MAX, and ANNOUNCE_WAIT
	g := NewWithT(t)
	n := newRoutedNode(t)
	n.run(n.node, "ip addr flush dev eth0")
	var results [3]atomic.Value
	for i := range results {
		prober := n.proberOf("192.0.2.1", "0.0.0.0")
		prober.hop.Link = fmt.Sprint("standby", i)
		n.run(n.node, "ip link add "+prober.hop.Link+" link eth0 up type macvlan")
		go prober.run(t.Context(), time.Second, func(r routerprobe.Result) { results[i].Store(r) })
	}
	expectAll := func(want routerprobe.Result) {
		for i := range results {
			g.Eventually(results[i].Load, "30s").Should(Equal(want))
		}
	}
	expectAll(routerprobe.Replies)
	n.run(n.router, "ip addr del 192.0.2.1/24 dev eth0")
	expectAll(routerprobe.Silent)

	gateway := n.listenAsGateway()
	g.Expect(gateway.hasConflict(probeTime)).To(BeFalse(), "the gateway has given up its address")
	n.run(n.router, "ip addr add 192.0.2.1/24 dev eth0")
	gateway.announce()
	expectAll(routerprobe.Replies)

	go n.proberOf("192.0.2.1", "0.0.0.0").probe()
	g.Expect(gateway.hasConflict(30*time.Second)).To(BeTrue(), "the gateway does not notice a request")
}

// startingGateway is the conflict detection of the router 192.0.2.1, on a raw socket of its own.
type startingGateway struct {
	g      Gomega
	socket *os.File
}

func (n *routedNode) listenAsGateway() startingGateway {
	g := NewWithT(n.t)
	var fd int
	g.Expect(runInNetns(n.router.Name, func() bool {
		link, err := net.InterfaceByName("eth0")
		if err == nil {
			fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		}
		return err == nil &&
			unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: networkOrder(unix.ETH_P_ARP), Ifindex: link.Index}) == nil
	})).To(BeTrue())
	socket := os.NewFile(uintptr(fd), "gateway")
	n.t.Cleanup(func() { _ = socket.Close() })
	return startingGateway{g, socket}
}

// hasConflict reports whether a request from 0.0.0.0 for the gateway's address arrives within the given time.
func (s startingGateway) hasConflict(within time.Duration) bool {
	s.g.Expect(s.socket.SetReadDeadline(time.Now().Add(within))).To(Succeed())
	for frame := make([]byte, 64); ; {
		if _, err := s.socket.Read(frame); err != nil {
			s.g.Expect(err).To(MatchError(os.ErrDeadlineExceeded))
			return false
		}
		if net.IP(frame[28:32]).IsUnspecified() && net.IP(frame[38:42]).String() == "192.0.2.1" {
			return true
		}
	}
}

func (s startingGateway) announce() {
	_, err := s.socket.Write(advertise.Frame([6]byte{2, 5: 1}, netip.MustParseAddr("192.0.2.1")))
	s.g.Expect(err).NotTo(HaveOccurred())
}
