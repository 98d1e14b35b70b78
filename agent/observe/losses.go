package observe

import (
	"slices"

	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// lossCounters counts the packet-ins about new connections that did not reach the agent. An OpenFlow meter can drop
// such a packet-in, and so can a queue in the kernel, in ovs-vswitchd or in the agent. To find the losses in queues,
// the number of packets that entered the meter is compared with the number that arrived.
type lossCounters struct {
	allowed, denied uint64
	// received is how many copies have arrived. offered and dropped are the meter's counts since the agent started.
	received, offered, dropped uint64
	// last has the previous counters of each meter. It is nil before the first reading.
	last map[uint32]openflow.MeterCount
}

// Metered updates the counts of connection reports that did not reach the agent. The argument has the current counters
// of all OpenFlow meters. A report counts as lost if a meter dropped it. The report of an allowed connection also
// counts as lost if it had entered the meter by the previous call, and has still not arrived.
func (o *Observer) Metered(meters []openflow.MeterCount) {
	l := &o.losses
	due := l.offered
	first := l.last == nil
	now := map[uint32]openflow.MeterCount{}
	others := pipeline.ReportMeters()
	for _, m := range meters {
		if m.ID != pipeline.MeterObserved && !slices.Contains(others, m.ID) && !pipeline.IsHoldMeter(m.ID) {
			continue
		}
		now[m.ID] = m
		before := l.last[m.ID]
		switch {
		case first: // the counts so far belong to earlier agents
			before = m
		case m.Packets < before.Packets || m.Dropped < before.Dropped: // it is a new meter
			before = openflow.MeterCount{}
		}
		if m.ID == pipeline.MeterObserved {
			l.offered += m.Packets - before.Packets
			l.dropped += m.Dropped - before.Dropped
		} else {
			l.denied += m.Dropped - before.Dropped
		}
	}
	if first {
		l.received = 0
	}
	l.last = now
	l.allowed = max(l.allowed, l.dropped, due-min(due, l.received))
	// The meter is gone, so its last copies arrived without being counted in offered.
	if _, exists := now[pipeline.MeterObserved]; !exists {
		l.offered = max(l.offered, l.received+l.allowed)
	}
}

// Missed adds n to the count of lost reports of denied or refused packets. It is called for reports that were dropped
// because the agent's queue was full.
func (o *Observer) Missed(n uint64) { o.losses.denied += n }
