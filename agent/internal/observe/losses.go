package observe

import (
	"slices"

	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// lossCounters counts the reports that did not reach the agent. Besides the meter, the kernel, ovs-vswitchd and the agent
// each have a queue that can overflow. So the copies that the meter was offered are compared with those that arrived.
type lossCounters struct {
	allowed, denied uint64
	// received is how many copies have arrived. offered and dropped are the meter's counts since the agent started.
	received, offered, dropped uint64
	// last has the previous counters of each meter. It is nil before the first reading.
	last map[uint32]openflow.MeterCount
}

// Metered takes the counters of all meters. A copy that had not been dropped at the previous call is lost if it has
// still not arrived.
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
		case first: // the counters are those of earlier agents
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
	if _, exists := now[pipeline.MeterObserved]; !exists { // its last copies arrived, but were never read as offered
		l.offered = max(l.offered, l.received+l.allowed)
	}
}

// Missed counts denied or refused packets whose reports found the agent's queue full.
func (o *Observer) Missed(n uint64) { o.losses.denied += n }
