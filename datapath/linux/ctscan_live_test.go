//go:build linux

package linux_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"towtank/datapath/ctscan"
)

// scan returns the zone, the server and the exits of each entry that the request selects, sorted.
func (n *node) scan(r ctscan.Request) (found []string) {
	n.t.Helper()
	done := false
	n.Host.ScanConntrack(r, func(b ctscan.Batch) {
		for _, e := range b.Entries {
			found = append(found, fmt.Sprint(e.Zone, " ", e.OrigDst.Addr(), " ", b.Exits[e]))
		}
	}, func(err error) {
		done = true
		if err != nil {
			n.t.Error(err)
		}
	})
	n.until("the scan is answered", func() bool { return done })
	slices.Sort(found)
	return found
}

func (n *node) runAll(commands ...string) {
	n.t.Helper()
	for _, command := range commands {
		n.run(strings.Fields(command)...)
	}
}

func TestScanSelectsZonesAndNetworks(t *testing.T) {
	n := withConntrack(t)
	const insert = "conntrack -I -t 100 -p %s --sport 40000 --dport 53 %s"
	n.runAll(
		fmt.Sprintf(insert, "udp", "-s 10.10.1.2 -d 10.10.2.2"),
		fmt.Sprintf(insert, "udp", "-s 10.10.1.2 -d 10.10.3.2"),
		fmt.Sprintf(insert, "udp", "-s 10.10.1.2 -d 10.10.2.3 -w 65520"),
		fmt.Sprintf(insert, "udp", "-s 10.10.1.2 -d 10.10.2.4 -w 7"),
		fmt.Sprintf(insert, "udp", "-s fd00:10:1::2 -d fd00:10:2::2"),
		fmt.Sprintf(insert, "tcp", "-s 10.10.1.2 -d 10.10.2.5 --state ESTABLISHED"))
	r := ctscan.Request{Zones: []uint16{0, 65520}}
	r.Scope.Add(netip.MustParsePrefix("10.10.2.0/24"))
	r.Scope.Add(netip.MustParsePrefix("fd00:10:2::/64"))
	want := []string{"0 10.10.2.2 []", "0 fd00:10:2::2 []", "65520 10.10.2.3 []"}
	if got := n.scan(r); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestScanFindsExits(t *testing.T) {
	n := withConntrack(t)
	n.runAll("sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
		"ip link add vpn0 up type veth peer name vpn0-far", "ip link set vpn0-far up",
		"ip address add 10.10.1.1/24 dev gw0", "ip address add 172.18.0.11/16 dev eth0",
		"ip address add 172.20.0.11/24 dev vpn0", "ip route add 2001:db8::/64 dev vpn0",
		"ip route add 192.0.2.0/24 nexthop via 172.18.0.1 nexthop via 172.20.0.1",
		"ip route add default dev vpn0 table 52", "ip rule add from 10.10.1.0/24 to 172.18.0.9 iif gw0 lookup 52")
	const insert = "conntrack -I -t 100 -p udp --sport 9 --dport 53 --reply-port-src 53 --reply-port-dst 9 " +
		"-s %s -q %s -d %s -r %[3]s"
	for _, server := range []string{"172.18.0.8", "172.18.0.9", "172.20.0.8", "192.0.2.8", "203.0.113.8"} {
		n.runAll(fmt.Sprintf(insert, "10.10.1.2", "172.18.0.11", server))
	}
	n.runAll(fmt.Sprintf(insert, "fd00:10:1::2", "fd00:18::11", "2001:db8::8"))
	got := n.scan(ctscan.Request{Zones: []uint16{0}, Scope: ctscan.Everything(), Ingress: "gw0",
		ExitsOf: []netip.Addr{netip.MustParseAddr("172.18.0.11"), netip.MustParseAddr("fd00:18::11")}})
	want := []string{"0 172.18.0.8 [eth0]", "0 172.18.0.9 [vpn0]", "0 172.20.0.8 [vpn0]", "0 192.0.2.8 [eth0 vpn0]",
		"0 2001:db8::8 [vpn0]", "0 203.0.113.8 []"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRouteChangesAreReported(t *testing.T) {
	n := start(t)
	n.runAll("ip address add 172.18.0.11/32 dev eth0", "ip link add pod0 up type veth peer name pod0-far",
		"ip link set pod0-far up", "ip link del pod0", "ip route add 192.0.2.0/24 dev eth0")
	n.until("the route is reported", func() bool { return n.routes.Contains(netip.MustParseAddr("192.0.2.1")) })
	if n.routes.Contains(netip.MustParseAddr("198.51.100.1")) || n.routes.Contains(netip.MustParseAddr("fe80::1")) {
		t.Errorf("a single route and a Pod's link have changed %+v", n.routes)
	}
	// The kernel deletes the route of a link that goes down without a message.
	for _, command := range []string{"ip rule add lookup 52", "ip link set eth0 down"} {
		n.routes = ctscan.Scope{}
		n.runAll(command)
		n.until(command+" is reported", func() bool { return n.routes.IsEverything() })
	}
}
