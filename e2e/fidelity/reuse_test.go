package fidelity

import (
	"testing"
	"time"

	"towtank/e2e/ovsdummy"
	"towtank/sim/packet"
)

// TestPortsAreUsedAgain reuses a client port after its previous connection has expired, but before Open vSwitch has
// removed the conntrack entry. Older versions crash on this, unless the connection was committed without NAT.
func TestPortsAreUsedAgain(t *testing.T) {
	needOpenVSwitch(t)
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	real := &testSwitch{t: t}
	sw, err := ovsdummy.New("fidelity", real.config(func() time.Time { return now }))
	if err != nil {
		t.Fatal(err)
	}
	defer sw.Close()
	real.sw = sw
	sw.ApplyPorts(portOps(t))
	nat := "nat(src),"
	if sw.Features().KeepsPorts {
		nat = ""
	}
	addFlows(t, real, []string{
		"table=0, priority=1,ip actions=ct(zone=1,nat,table=1)",
		"table=1, priority=2,ct_state=+new+trk,ip actions=ct(commit,zone=1," + nat + "table=2)",
		"table=1, priority=1,ip actions=output:3",
		"table=2, priority=1,ip actions=output:2",
	})
	for range 30 {
		for _, flags := range []uint8{packet.SYN, packet.RST} {
			p := udp("10.0.0.1:1000", "10.0.0.2:80")
			p.Proto = packet.ProtoTCP
			p.TCPFlags = flags
			real.out = nil
			sw.Receive(1, &p)
			if real.failure != "" {
				t.Fatal(real.failure)
			}
		}
		now = now.Add(29900 * time.Millisecond) // sweep just before the entry expires
		sw.Tick()
		now = now.Add(200 * time.Millisecond)
	}
}
