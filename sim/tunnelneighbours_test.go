package sim

import (
	"net/netip"
	"testing"
	"time"

	"towtank/sim/packet"
)

// A cached flow handles a repeated announcement, so the switch keeps the MAC address that it has learned in between.
func TestTunnelNeighboursLearnOnlyFromUpcalls(t *testing.T) {
	now := epoch
	table := tunnelNeighbours{now: func() time.Time { return now }}
	ip := netip.MustParseAddr("172.18.0.50")
	for i, step := range []struct {
		after      time.Duration
		from, want byte
	}{{0, 1, 1}, {0, 2, 2}, {5 * time.Second, 1, 2}, {9 * time.Second, 1, 2}, {11 * time.Second, 1, 1}} {
		now = now.Add(step.after)
		mac := packet.MAC{2, 5: step.from}
		table.snoop(uplinkFlow{mac, ip, ip}, ip, mac)
		if got, _ := table.lookup(ip); got[5] != step.want {
			t.Errorf("after announcement %d, the table has the MAC address of machine %d, want %d", i, got[5],
				step.want)
		}
	}
}
