//go:build linux

package daemon

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/onsi/gomega"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/e2e/machine/namespace"
	"towtank/e2e/machine/space"
)

// routedNode is a node and its router, in two network namespaces that a veth pair named eth0 connects.
type routedNode struct {
	t            *testing.T
	node, router *space.Space
	witnesses    *witnesses
}

// newRoutedNode creates a node without a default route. Its router has the addresses 192.0.2.1, 2001:db8::1 and
// fe80::1, and ignores pings.
func newRoutedNode(t *testing.T) *routedNode {
	if err := namespace.Available(); err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // Network namespaces need root. CI sets TOWTANK_ROOT, so there the test fails instead.
	}
	newSpace := func(role string) *space.Space {
		s, err := space.New(fmt.Sprintf("towtank-witness-%d-%s", os.Getpid(), role))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Close)
		return s
	}
	n := &routedNode{t: t, node: newSpace("node"), router: newSpace("router")}
	n.witnesses = &witnesses{netns: n.node.Name, uplink: "eth0"}
	t.Cleanup(func() { n.witnesses.sockets.keepOnly() })
	n.run(n.node, "ip link add eth0 type veth peer name eth0 address 02:00:00:00:00:01 netns "+n.router.Name,
		"ip addr add 192.0.2.11/24 dev eth0", "ip addr add 2001:db8::11/64 dev eth0 nodad",
		"ip addr add fe80::11/64 dev eth0 nodad", "ip link set eth0 up")
	n.run(n.router, "ip addr add 192.0.2.1/24 dev eth0", "ip addr add 2001:db8::1/64 dev eth0 nodad",
		"ip addr add fe80::1/64 dev eth0 nodad", "ip link set eth0 up",
		"sysctl -w net.ipv4.icmp_echo_ignore_all=1 net.ipv6.icmp.echo_ignore_all=1")
	for _, end := range []*space.Space{n.node, n.router} {
		gomega.NewWithT(t).Eventually(end.Run).WithArguments("ip", "link", "show", "eth0").WithTimeout(time.Minute).
			Should(gomega.ContainSubstring("state UP"))
	}
	return n
}

func (n *routedNode) run(in *space.Space, commands ...string) {
	n.t.Helper()
	for _, command := range commands {
		if out, err := in.Run(strings.Fields(command)...); err != nil {
			n.t.Fatal(command, out, err)
		}
	}
}

func (n *routedNode) routerReplies() bool { return n.witnesses.probe().Replied }

// expectReply repeats the probe, because a busy machine may miss its deadline.
func (n *routedNode) expectReply() {
	n.t.Helper()
	gomega.NewWithT(n.t).Eventually(n.routerReplies).WithTimeout(10 * time.Second).Should(gomega.BeTrue())
}

// A router that ignores pings is a witness with every form of default route. It stops being one as soon as it is gone,
// although the node's neighbour table still has it. No machine has the addresses that end in 2.
func TestRouterIsSolicited(t *testing.T) {
	for name, commands := range map[string][]string{
		"IPv4":            {"ip route add default via 192.0.2.1"},
		"IPv6":            {"ip route add default via 2001:db8::1"},
		"link-local":      {"ip -6 route add default via fe80::1 dev eth0"},
		"IPv4 over IPv6":  {"ip -4 route add default via inet6 fe80::1 dev eth0"},
		"IPv4 multipath":  {"ip route add default nexthop via 192.0.2.2 nexthop via 192.0.2.1"},
		"IPv6 multipath":  {"ip -6 route add default nexthop via 2001:db8::2 nexthop via 2001:db8::1"},
		"mixed multipath": {"ip -4 route add default nexthop via 192.0.2.2 nexthop via inet6 fe80::1 dev eth0"},
		"nexthop object":  {"ip nexthop add id 1 via 192.0.2.1 dev eth0", "ip route add default nhid 1"},
		"nexthop group": {
			"sysctl -w net.ipv4.nexthop_compat_mode=0",
			"ip nexthop add id 1 via 192.0.2.2 dev eth0",
			"ip nexthop add id 2 via fe80::1 dev eth0",
			"ip nexthop add id 3 group 1/2",
			"ip route add default nhid 3",
		},
		"outdated MAC address": {
			"ip route add default via 192.0.2.1",
			"ip neigh replace 192.0.2.1 dev eth0 lladdr 02:00:00:00:00:99 nud permanent",
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newRoutedNode(t)
			n.run(n.node, commands...)
			n.expectReply()
			n.run(n.router, "ip addr flush dev eth0")
			if n.routerReplies() {
				t.Error("the probe succeeds without a router")
			}
		})
	}
}

// On a busy machine, the reply to one request can still be unread when the next probe begins.
func TestUnreadReplyDoesNotAnswerALaterProbe(t *testing.T) {
	n := newRoutedNode(t)
	g := gomega.NewWithT(t)
	var socket *routerSocket
	var link netlink.Link
	g.Expect(n.node.Do(func() (err error) {
		if link, err = netlink.LinkByName("eth0"); err != nil {
			return err
		}
		socket, err = openRouterSocket(nextHop{link.Attrs().Index, netip.MustParseAddr("192.0.2.1")})
		return err
	})).To(gomega.Succeed())
	defer socket.file.Close()
	source := netip.MustParseAddr("192.0.2.11")
	g.Expect(socket.sendARP(link.Attrs(), source, nil)).To(gomega.Succeed())
	g.Eventually(func() error {
		var peekErr error
		err := socket.raw.Control(func(fd uintptr) {
			_, _, peekErr = unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_PEEK)
		})
		return errors.Join(err, peekErr)
	}).WithTimeout(time.Minute).Should(gomega.Succeed())
	n.run(n.router, "ip addr flush dev eth0")

	time.AfterFunc(solicitInterval, socket.receive)
	g.Expect(socket.solicit(link.Attrs(), source, maxSolicitations, solicitInterval)).To(gomega.MatchError(errNoReply))
}

func TestRouterIsPingedOnALinkWithoutARP(t *testing.T) {
	n := newRoutedNode(t)
	n.run(n.node, "ip link set eth0 arp off address 02:00:00:00:00:11", "ip route add default via 192.0.2.1",
		"ip neigh replace 192.0.2.1 dev eth0 lladdr 02:00:00:00:00:01 nud permanent")
	n.run(n.router, "sysctl -w net.ipv4.icmp_echo_ignore_all=0",
		"ip neigh replace 192.0.2.11 dev eth0 lladdr 02:00:00:00:00:11 nud permanent")
	n.expectReply()
}

// A router says nothing about the uplink if only a specific route, another table or another link uses it.
func TestOtherRoutersAreNoWitnesses(t *testing.T) {
	n := newRoutedNode(t)
	n.run(n.node, "ip route add 198.51.100.0/24 via 192.0.2.1", "ip route add default via 192.0.2.1 table 1000",
		"ip link add eth1 up type veth peer name eth2", "ip addr add 203.0.113.11/24 dev eth1",
		"ip route add default via 203.0.113.1")
	if probes := n.witnesses.routerProbes(); len(probes) != 0 {
		t.Errorf("found %d probes, want none", len(probes))
	}
}
