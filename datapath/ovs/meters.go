package ovs

import (
	"fmt"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// applyMeters creates, updates and deletes meters, and passes the results to done. Meters cannot be bundled, so each op
// is a separate message. If an add fails because the meter exists, applyMeters modifies that meter instead.
//
// The switch replies only with errors, so a barrier follows the messages. If the barrier gets no reply, all outcomes
// are Unknown.
func (ch *channel) applyMeters(ops []datapath.Op, done func([]datapath.OpResult)) {
	const typeMeterMod, codeExists = 12, 1
	res := make([]datapath.OpResult, len(ops))
	var existing []int
	first := ch.newBatch(len(ops), func(i int, e *openflow.Error) {
		if e.Type == typeMeterMod && e.Code == codeExists && !ops[i].Delete() {
			existing = append(existing, i)
			return
		}
		res[i] = datapath.OpResult{Outcome: datapath.Refused, Err: fmt.Errorf("%s: %w", ops[i].Key(), e)}
	})
	_ = ch.send(func(b []byte) ([]byte, error) {
		for i, op := range ops {
			b = appendMeter(b, first+uint32(i), op, openflow.Put)
		}
		return b, nil
	})
	ch.barrier(func(err error) {
		ch.unregister(first)
		switch {
		case err != nil:
			done(datapath.AllResults(len(ops), datapath.Unknown, err))
		case len(existing) > 0:
			ch.changeMeters(ops, existing, res, done)
		default:
			done(res)
		}
	})
}

func (ch *channel) changeMeters(ops []datapath.Op, which []int, res []datapath.OpResult,
	done func([]datapath.OpResult)) {
	first := ch.newBatch(len(which), func(k int, e *openflow.Error) {
		i := which[k]
		res[i] = datapath.OpResult{Outcome: datapath.Refused, Err: fmt.Errorf("%s: %w", ops[i].Key(), e)}
	})
	_ = ch.send(func(b []byte) ([]byte, error) {
		for k, i := range which {
			b = appendMeter(b, first+uint32(k), ops[i], openflow.Change)
		}
		return b, nil
	})
	ch.barrier(func(err error) {
		ch.unregister(first)
		if err != nil {
			done(datapath.AllResults(len(ops), datapath.Unknown, err))
			return
		}
		done(res)
	})
}

func appendMeter(b []byte, xid uint32, op datapath.Op, c openflow.Command) []byte {
	o := op.New
	if op.Delete() {
		o = op.Old
		c = openflow.Delete
	}
	if m, ok := o.(*openflow.Meter); ok {
		return openflow.AppendMeterMod(b, xid, c, m)
	}
	return b
}

// MeterCounts reads the counters of all meters.
func (s *Switch) MeterCounts(done func([]openflow.MeterCount, error)) {
	ch, _, _, err := s.conns()
	if err != nil {
		s.cfg.Post(func() { done(nil, err) })
		return
	}
	var all []openflow.MeterCount
	xid := ch.newXIDs(1)
	ch.wait(xid, func(m openflow.Message, err error) {
		stats, _ := m.(openflow.MeterStats)
		if e, refused := m.(*openflow.Error); refused {
			err = e
		}
		all = append(all, stats.Meters...)
		if !stats.More {
			ch.unregister(xid)
			s.cfg.Post(func() { done(all, err) })
		}
	})
	_ = ch.send(func(b []byte) ([]byte, error) { return openflow.AppendMeterStatsRequest(b, xid), nil })
}
