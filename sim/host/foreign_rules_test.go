package host

import (
	"fmt"
	"testing"
)

// The invariants follow only these routes, so a route behind a later rule must not be among them.
func TestForeignRoutes(t *testing.T) {
	w, n := newBareNode(t)
	for _, command := range []string{
		"ip link set eth0 up", "ip addr add 10.0.0.1/24 dev eth0",
		"ip route add 192.0.2.0/24 via 10.0.0.2",
		"ip route add 192.0.2.0/24 via 10.0.0.3 table 3", "ip rule add lookup 3 priority 117",
		"ip route add 192.0.2.0/24 via 10.0.0.4 table 4", "ip rule add fwmark 0x4 lookup 4 priority 116",
		"ip route add 192.0.2.0/24 via 10.0.0.5 table 5", "ip rule add to 192.0.2.5/32 lookup 5 priority 10",
		"ip route add 192.0.2.0/24 via 10.0.0.6 table 11600", "ip rule add lookup 11600 priority 11",
	} {
		w.exec(n, command)
	}
	gateways := func(dst string, maxPriority uint32) string {
		var list []string
		for _, r := range n.ForeignRoutes(addr(dst), maxPriority) {
			list = append(list, r.Via.String())
		}
		return fmt.Sprint(list)
	}
	want(t, "up to 116", gateways("192.0.2.1", 116), "[10.0.0.4]")
	want(t, "with a rule for the address", gateways("192.0.2.5", 116), "[10.0.0.5]")
	want(t, "up to a rule for all packets", gateways("192.0.2.1", 32766), "[10.0.0.4 10.0.0.3]")
	want(t, "another address", gateways("198.51.100.1", 32766), "[]")
	w.exec(n, "ip route del 192.0.2.0/24 via 10.0.0.3 table 3")
	want(t, "up to the main table", gateways("192.0.2.1", 32766), "[10.0.0.4 10.0.0.2]")
}
