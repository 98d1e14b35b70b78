package observe

import (
	"net/netip"
	"testing"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

func toPort(port int) *flowrecord.Record {
	return &flowrecord.Record{Edge: flowrecord.Edge{Protocol: "TCP", Port: uint16(port)}}
}

// All ports are scanned while no client reads the records. Each store stays within its limit and counts what it drops.
func TestPortScanStaysBounded(t *testing.T) {
	const ports, regularEvery = 65535, 1000
	var (
		r ring
		m recentConnections
	)
	c := edgeCounts{capacity: maxDelivered}
	regular := uint64(0)
	for port := 1; port <= ports; port++ {
		r.add(*toPort(port))
		c.add(toPort(port))
		m.add(connectionKey{to: netip.AddrPortFrom(netip.Addr{}, uint16(port))}, time.Time{})
		if port%regularEvery == 0 {
			c.add(toPort(0))
			regular++
		}
	}
	if n := len(m.recent) + len(m.older); n > 2*maxRemembered {
		t.Errorf("%d connections are remembered", n)
	}
	list, overwritten := r.after(10)
	if len(list) != maxRecords || list[0].Port != ports-maxRecords+1 || list[maxRecords-1].Port != ports ||
		overwritten != ports-maxRecords-10 {
		t.Errorf("the full ring has %d records, and says that %d were overwritten", len(list), overwritten)
	}
	if list, overwritten := r.after(ports + 1); len(list) > 0 || overwritten > 0 {
		t.Errorf("after the last record there are %d more, and %d were overwritten", len(list), overwritten)
	}

	c.add(toPort(1)) // it was forgotten, and is learned again
	all := c.all()
	counted := map[uint16]uint64{}
	total := c.forgotten
	for _, n := range all {
		counted[n.Port] = n.Count
		total = total + n.Count
	}
	if len(all) > 2*maxDelivered || len(counted) != len(all) || total != ports+regular+1 {
		t.Errorf("%d counts of %d edges have, or have forgotten, %d connections", len(all), len(counted), total)
	}
	if counted[0] != regular || counted[1] != 1 {
		t.Errorf("the regular edge has %d of %d connections, and the returning edge %d of 1", counted[0], regular,
			counted[1])
	}
}

// A copy that passed the meter can still be lost in a queue of the kernel, of ovs-vswitchd or of the agent.
func TestCopiesThatNeverArriveAreLost(t *testing.T) {
	var o Observer
	for i, step := range []struct{ packets, dropped, arrive, lost uint64 }{
		{500, 100, 0, 0},  // the counters of an earlier agent
		{510, 100, 6, 0},  // four may be on their way
		{510, 100, 1, 3},  // one was
		{530, 105, 15, 5}, // the meter has dropped five
		{530, 105, 0, 8},
		{2, 0, 2, 8}, // Open vSwitch has restarted
		{2, 0, 0, 8},
	} {
		o.losses.received += step.arrive
		o.Metered([]openflow.MeterCount{{ID: pipeline.MeterObserved, Packets: step.packets, Dropped: step.dropped}})
		if o.losses.allowed != step.lost {
			t.Errorf("reading %d: %d are lost, want %d", i, o.losses.allowed, step.lost)
		}
	}
}
