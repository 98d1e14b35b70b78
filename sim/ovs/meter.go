package ovs

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// meter implements an OpenFlow meter as a token bucket. A token is a thousandth of a packet for a packet rate, and one
// bit for a rate in kilobits.
type meter struct {
	m          *openflow.Meter
	tokens     uint64
	refilledAt int64 // Unix nanoseconds
	passed     uint64
	drops      uint64
}

func newMeter(m *openflow.Meter, now int64) *meter {
	return &meter{m: m, tokens: burstOf(m), refilledAt: now}
}

// burstOf returns the capacity of m's token bucket: the burst size if it is set, and otherwise one second of tokens.
func burstOf(m *openflow.Meter) uint64 {
	if m.Burst {
		return uint64(m.BurstSize) * 1000
	}
	return uint64(m.Rate) * 1000
}

// allow refills the meter's token bucket up to the given time, and takes the tokens for a packet of the given size in
// bytes. It returns false if there are too few tokens, in which case the packet must be dropped.
func (b *meter) allow(now int64, size int) bool {
	limit := burstOf(b.m)
	// As OVS does (dpif-netdev.c, max_delta_t), count whole milliseconds, and at most as many as fill the bucket,
	// rounded down. So a bucket of 2 packets with a rate of 3 packets a second never fills from 0 to 2 again, only to
	// 1.998.
	elapsed := min(uint64(now/1e6-b.refilledAt/1e6), limit/uint64(b.m.Rate))
	b.refilledAt = now
	b.tokens = min(b.tokens+elapsed*uint64(b.m.Rate), limit)
	cost := uint64(1000)
	if !b.m.PktPS {
		cost = uint64(size) * 8
	}
	if b.tokens < cost {
		b.drops++
		return false
	}
	b.tokens -= cost
	b.passed++
	return true
}

var errNotConnected = errors.New("the switch is not running")

// ApplyMeters adds and deletes meters one at a time, and returns a result for each op. Deleting a meter also deletes
// the flows that use it.
func (s *Switch) ApplyMeters(ops []datapath.Op) []datapath.OpResult {
	if s.stopped {
		return datapath.AllResults(len(ops), datapath.Unknown, errNotConnected)
	}
	s.Tick()
	res := make([]datapath.OpResult, len(ops))
	for i, op := range ops {
		o := op.New
		if op.Delete() {
			o = op.Old
		}
		m, ok := o.(*openflow.Meter)
		switch {
		case !ok:
			res[i] = datapath.OpResult{Outcome: datapath.Refused,
				Err: fmt.Errorf("%s: not a meter but %T", op.Key(), o)}
		case op.Delete():
			delete(s.meters, m.ID)
			for _, r := range sortedRules(ruleList(s.meterUsers[m.ID])) {
				s.removeRule(r)
			}
		default:
			s.meters[m.ID] = newMeter(m, s.now())
		}
	}
	return res
}

// MeterCounts returns the counters of all meters, sorted by ID.
func (s *Switch) MeterCounts() (list []openflow.MeterCount) {
	for _, id := range slices.Sorted(maps.Keys(s.meters)) {
		m := s.meters[id]
		list = append(list, openflow.MeterCount{ID: id, Packets: m.passed + m.drops, Dropped: m.drops})
	}
	return list
}
