//go:build linux

package linux_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"towtank/datapath"
	"towtank/datapath/linux"
)

// Our route replaces a foreign route to the same destination in Towtank's table, and leaves the main table alone.
func TestRouteReplacesForeignRouteInOurTable(t *testing.T) {
	n := start(t)
	n.run("ip", "addr", "add", "172.18.0.11/16", "dev", "eth0")
	for _, table := range []string{"main", "11600"} {
		n.run("ip", "route", "add", "10.96.0.0/16", "via", "172.18.0.9", "table", table)
	}
	n.mustApply(put(parse(t, datapath.KindRoute, "10.96.0.0/16 via 172.18.0.8 dev eth0 table 11600 proto 116")))
	ours := n.run("ip", "route", "show", "table", "11600")
	if !strings.Contains(ours, "via 172.18.0.8") || strings.Contains(ours, "172.18.0.9") {
		t.Errorf("our table:\n%s", ours)
	}
	if s := n.run("ip", "route"); !strings.Contains(s, "10.96.0.0/16 via 172.18.0.9") {
		t.Errorf("the main table:\n%s", s)
	}
}

// NeighbourTable.Get looks up a single entry by its IP address.
func TestNeighbourByAddress(t *testing.T) {
	n := start(t)
	n.mustApply(put(parse(t, datapath.KindNeighbour, "172.18.0.9 lladdr 0a:00:00:00:00:09 dev eth0 proto 116")))
	n.run("ip", "neigh", "replace", "172.18.0.8", "lladdr", "0a:00:00:00:00:08", "dev", "eth0", "nud", "stale")
	n.run("ip", "neigh", "replace", "fd00::8", "lladdr", "0a:00:00:00:00:68", "dev", "eth0")
	link := strings.SplitN(n.run("ip", "-o", "link", "show", "eth0"), ":", 2)[0]
	var index int
	if _, err := fmt.Sscan(link, &index); err != nil {
		t.Fatal(err)
	}
	table, err := linux.OpenNeighbours(n.name)
	if err != nil {
		t.Fatal(err)
	}
	defer table.Close()
	const permanent, stale = 0x80, 0x04
	for _, c := range []struct {
		ip, mac string
		state   int
	}{
		{"172.18.0.9", "0a:00:00:00:00:09", permanent},
		{"172.18.0.8", "0a:00:00:00:00:08", stale},
		{"fd00::8", "0a:00:00:00:00:68", permanent},
		{"172.18.0.7", "", 0},
		{"fd00::7", "", 0},
	} {
		mac, state, ok, err := table.Get(index, netip.MustParseAddr(c.ip))
		if err != nil || ok != (c.mac != "") || (ok && (mac.String() != c.mac || state != c.state)) {
			t.Errorf("%s: %s, state %#x, %v, %v; want %s, %#x", c.ip, mac, state, ok, err, c.mac, c.state)
		}
	}
}
