package agent

import (
	"fmt"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/unit"
	"towtank/datapath"
)

// quarantine is the retry backoff of a unit after the node has rejected one of the unit's objects. It lasts until all
// objects of the unit are installed. A failed conntrack flush has a quarantine too.
type quarantine struct {
	// err is the latest failure, delay the current backoff, and until the end of that backoff.
	err   error
	delay time.Duration
	until time.Time
	timer boundary.Timer
	// released is set when the unit may be retried.
	released bool
	// refused has the keys of the rejected objects.
	refused map[datapath.Key]bool
	logged  map[string]bool // the error messages that have been logged
}

// The bounds of the exponential backoff before the agent retries a write that the node has rejected.
const (
	backoffMin = 5 * time.Second
	backoffMax = 300 * time.Second
)

// quarantineRefused starts a retry backoff (quarantine) for each unit, such as a Service port, that has an operation
// which the node rejected. It also notifies the feature that owns the unit. results[i] is the result of ops[i]. An
// operation with an unknown outcome causes no quarantine, because its object is read back from the node instead.
func (l *Loop) quarantineRefused(ops []datapath.Op, results []datapath.OpResult) {
	notified := map[string]bool{}
	for i := range results {
		if results[i].Outcome != datapath.Refused {
			if results[i].Outcome == datapath.Done && len(l.deleteBackoff) > 0 {
				delete(l.deleteBackoff, ops[i].Key())
			}
			continue
		}
		err := fmt.Errorf("%s: %w", ops[i].Key(), results[i].Err)
		units := ops[i].Units
		defer l.logRefused(ops[i], results[i].Err)
		if len(units) == 0 {
			l.retryDeleteLater(ops[i].Key())
			l.env.Log.Error(err, "Failed to delete orphaned datapath object; will retry")
			continue
		}
		for _, u := range units {
			if notified[u] {
				l.quarantined[u].refused[ops[i].Key()] = true
				continue
			}
			notified[u] = true
			l.quarantine(u, err, backoffMin)
			l.quarantined[u].refused[ops[i].Key()] = true
			if q := l.queueOf(u); q != nil {
				q.concern.Refused(u, err)
			}
		}
	}
}

// logRefused logs that the node rejected op with the error err. While the op's unit stays in its retry backoff, each
// distinct error is logged only once, with the first object that caused it. An op that belongs to no unit is not
// logged.
func (l *Loop) logRefused(op datapath.Op, err error) {
	if len(op.Units) == 0 {
		return
	}
	q := l.quarantined[op.Units[0]]
	if q == nil || q.logged[err.Error()] {
		return
	}
	if q.logged == nil {
		q.logged = map[string]bool{}
	}
	q.logged[err.Error()] = true
	l.env.Log.Error(err, "Failed to apply datapath object; will retry its unit", "unit", op.Units[0],
		"object", op.String(), "retryIn", q.delay)
}

// retryDeleteLater is called when the node has rejected the deletion of an object that no unit wants. It schedules
// another attempt for the object with the key k, with an exponential backoff. The usual backoff per unit does not
// apply, because the object has no unit.
func (l *Loop) retryDeleteLater(k datapath.Key) {
	l.env.Store.Withhold(k)
	delay := min(max(2*l.deleteBackoff[k], backoffMin), backoffMax)
	l.deleteBackoff[k] = delay
	l.seams.Clock.AfterFunc(delay, boundary.Work, func() {
		switch {
		case l.turns.Stopped():
		case l.env.Store.Reclaim(k):
			l.orphanSearches = nil
			l.turns.Wake()
		default:
			delete(l.deleteBackoff, k)
		}
	})
}

// quarantine starts or extends the retry backoff of the named unit, such as a Service port, after a write has failed
// with err. The name may also belong to a conntrack flush. The backoff starts at initialDelay, and doubles with each
// further failure, up to backoffMax.
func (l *Loop) quarantine(name string, err error, initialDelay time.Duration) {
	kind := unit.KindOf(name).Name
	l.env.Decide("quarantine/" + kind)
	l.stats.Refusals[kind]++
	q := l.quarantined[name]
	if q == nil {
		q = &quarantine{}
		l.quarantined[name] = q
	}
	if q.timer != nil {
		q.timer.Stop()
	}
	if q.released || q.refused == nil { // otherwise, keep the keys that were rejected earlier
		q.refused = map[datapath.Key]bool{}
	}
	q.err = err
	q.released = false
	q.delay = min(max(2*q.delay, initialDelay), backoffMax)
	q.until = l.seams.Clock.Now().Add(q.delay)
	l.env.Log.V(2).Info("Unit refused", "unit", name, "retryIn", q.delay, "err", err)
	q.timer = l.seams.Clock.AfterFunc(q.delay, boundary.Work, func() {
		if l.turns.Stopped() || l.quarantined[name] != q {
			return
		}
		q.released = true
		l.markDirty(name)
		l.turns.Wake()
	})
}

// release ends the current retry delay of the named unit, such as a Service port, so that its rejected writes can be
// retried now. The length of the delay is remembered, so a further failure still doubles it.
func (l *Loop) release(unit string) {
	if q := l.quarantined[unit]; q != nil && !q.released {
		q.released = true
		if q.timer != nil {
			q.timer.Stop()
		}
	}
}

// endQuarantine deletes the retry backoff of the named unit or conntrack flush, so that its next failure starts with
// the shortest delay. It is called when all objects of the unit are installed, or when the flush has succeeded.
func (l *Loop) endQuarantine(unit string) {
	if q := l.quarantined[unit]; q != nil {
		if q.timer != nil {
			q.timer.Stop()
		}
		delete(l.quarantined, unit)
	}
}
