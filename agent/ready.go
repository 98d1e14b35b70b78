package agent

import (
	"maps"
	"slices"

	"towtank/agent/internal/concern"
	"towtank/agent/internal/state"
	"towtank/datapath"
	"towtank/internal/plugin/unit"
)

// Ready reports whether the agent has everything in place that Pods need to start on the node, and can read and write
// all else there.
func (l *Loop) Ready() bool { return l.Unready() == "" }

// Unready says what the agent waits for, or cannot read or write; "" if it is ready.
func (l *Loop) Unready() string {
	if why := l.NotServing(); why != "" {
		return why
	}
	if l.readErr != nil {
		return l.readErr.Error()
	}
	if source := l.guards.missingSource(); source != "" {
		return state.Waiting(source)
	}
	for _, u := range slices.Sorted(maps.Keys(l.quarantined)) {
		if q := l.quarantined[u]; !q.onlyHealthChecksRefused() {
			return u + " was refused: " + q.err.Error()
		}
	}
	if len(l.deleteBackoff) > 0 {
		return slices.SortedFunc(maps.Keys(l.deleteBackoff), datapath.Key.Compare)[0].String() + " could not be deleted"
	}
	return ""
}

// onlyHealthChecksRefused reports whether all that was refused are health check listeners. A Service names their port, which may
// be taken on every node: its Event says so, and no rollout waits for it.
func (q *quarantine) onlyHealthChecksRefused() bool {
	keys := slices.SortedFunc(maps.Keys(q.refused), datapath.Key.Compare)
	other := func(k datapath.Key) bool { return k.Kind != datapath.KindHealth }
	return len(keys) > 0 && !slices.ContainsFunc(keys, other)
}

// NotServing is Unready for what all Pods and Services of the node need. One unit that is refused is no reason to send
// the traffic of the others elsewhere.
func (l *Loop) NotServing() string {
	switch {
	case !l.dumped && l.readErr != nil:
		return l.readErr.Error()
	case !l.hasSynced():
		return state.Waiting(l.missingSource())
	case !l.connected:
		return "Open vSwitch does not answer"
	case l.vitalRefusal() != nil:
		return "what every Pod needs was refused: " + l.vitalRefusal().Error()
	case l.env.CutOff():
		return "Pods of other nodes cannot be reached: " + l.env.Features.NoTunnels
	case !l.firstSync.done:
		return "waiting for the node's flows and rules to be written"
	}
	return ""
}

func (l *Loop) vitalRefusal() error {
	for _, u := range slices.Sorted(maps.Keys(l.quarantined)) {
		if unit.KindOf(u).Vital && !l.env.Store.Realised(u) {
			return l.quarantined[u].err
		}
	}
	return nil
}

// hasSynced reports whether the agent has read what is on the node, and every source is synced.
func (l *Loop) hasSynced() bool { return l.missingSource() == "" }

// missingSource returns a source that is not synced, "" if there is none.
func (l *Loop) missingSource() string {
	if !l.dumped {
		return state.Restored
	}
	for _, q := range l.queues {
		if source := concern.Missing(q.concern, q.Name); source != "" {
			return source
		}
	}
	if !l.guards.renderedOnce {
		return l.guards.missingSource()
	}
	return ""
}

// Idle reports whether there is nothing left to do for what was heard: every source has spoken, and
// nothing is dirty, pending or in flight.
func (l *Loop) Idle() bool {
	return !l.turns.Stopped() && !l.turns.Due() && !l.dumping && !l.auditDue && !l.auditPosted && l.auditing == nil &&
		len(l.dirty) == 0 && l.change == nil && len(l.wiring) == 0 && l.env.Store.PendingCount() == 0 && l.hasSynced()
}

// Unsettled names the units that are dirty, pending or quarantined, with the reason, sorted.
func (l *Loop) Unsettled() []string {
	if l.dumped && l.change == nil && len(l.dirty) == 0 && l.env.Store.PendingCount() == 0 {
		return nil
	}
	var out []string
	for _, q := range l.queues {
		for _, u := range q.dirty {
			out = append(out, u+": dirty")
		}
	}
	if !l.dumped {
		out = append(out, "host: the node was not read back")
	}
	for _, u := range l.env.Store.Units() {
		if q := l.quarantined[u]; q != nil && !l.env.Store.Realised(u) {
			out = append(out, u+": "+q.err.Error())
		} else if !l.env.Store.Realised(u) {
			out = append(out, u+": pending")
		}
	}
	for _, op := range l.env.Store.Pending(func(op datapath.Op) bool { return datapath.IsEffect(op.Kind()) }) {
		if q := l.quarantined[effectName(op)]; q != nil {
			out = append(out, effectName(op)+": "+q.err.Error())
		} else {
			out = append(out, effectName(op)+": pending")
		}
	}
	if l.change != nil {
		out = append(out, "a Change is in flight")
	}
	slices.Sort(out)
	return out
}
