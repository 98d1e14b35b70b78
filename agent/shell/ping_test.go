package shell_test

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"

	"towtank/agent/shell"
)

// Conntrack tells pings apart by their id: all to one node must be one entry.
func TestPingsHaveOneID(t *testing.T) {
	to := netip.MustParseAddr("127.0.103.51")
	c, err := icmp.ListenPacket("ip4:icmp", to.String())
	if err != nil {
		t.Skip("no right to open raw sockets: ", err)
	}
	defer c.Close()
	const pings = 3
	for range pings {
		if !shell.Ping(to) {
			t.Fatal("loopback does not answer")
		}
	}
	_ = c.SetReadDeadline(time.Now().Add(time.Minute))
	ids := map[int]bool{}
	b := make([]byte, 1500)
	for seen := 0; seen < pings; {
		n, _, err := c.ReadFrom(b)
		if err != nil {
			t.Fatal(err)
		}
		if m, err := icmp.ParseMessage(1, b[:n]); err == nil && m.Type == ipv4.ICMPTypeEcho {
			ids[m.Body.(*icmp.Echo).ID] = true
			seen++
		}
	}
	if len(ids) != 1 {
		t.Errorf("the ids are %v, want one", ids)
	}
}
