package agent

import (
	"maps"
	"slices"

	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// Ready reports whether Pods can start, the agent's inputs have synced, and its reads and writes of Open vSwitch and of
// the host's network succeed. A Service's health check port that cannot be opened does not count as a failure. If the
// result is false, Unready gives the reason.
func (l *Loop) Ready() bool { return l.Unready() == "" }

// Unready returns the reason why the agent is not ready, such as an unsynced watch or a rejected write. It returns ""
// if the agent is ready.
func (l *Loop) Unready() string {
	if why := l.NotServing(); why != "" {
		return why
	}
	if l.readErr != nil {
		return l.readErr.Error()
	}
	if source := l.guards.missingSource(); source != "" {
		return state.WaitingMessage(source)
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

// onlyHealthChecksRefused reports whether the retry backoff q has rejected objects, and all of them are listeners on
// the health check ports of Services. Such a port may be in use on every node, and that failure is reported in an Event
// on the Service. It must not make the agent unready, which would block a rollout.
func (q *quarantine) onlyHealthChecksRefused() bool {
	keys := slices.SortedFunc(maps.Keys(q.refused), datapath.Key.Compare)
	other := func(k datapath.Key) bool { return k.Kind != datapath.KindHealth }
	return len(keys) > 0 && !slices.ContainsFunc(keys, other)
}

// NotServing returns the reason why the node as a whole cannot serve Pods and Services, or "" if it can. Unlike
// Unready, it ignores a failure that affects only an individual Pod or Service, because that is no reason to move all
// traffic to other nodes.
func (l *Loop) NotServing() string {
	switch {
	case !l.dumped && l.readErr != nil:
		return l.readErr.Error()
	case !l.hasSynced():
		return state.WaitingMessage(l.missingSource())
	case !l.connected:
		return "Open vSwitch does not answer"
	case l.vitalRefusal() != nil:
		return "a datapath object that every Pod needs was refused: " + l.vitalRefusal().Error()
	case l.env.View.CutOff():
		return "Pods of other nodes cannot be reached: " + l.env.View.Features().NoTunnels
	case !l.firstSync.done:
		return "waiting for the node's flows and rules to be written"
	}
	return ""
}

// vitalRefusal returns the error with which the node rejected an object that all Pods and Services need. It returns nil
// if there is no such rejection.
func (l *Loop) vitalRefusal() error {
	for _, u := range slices.Sorted(maps.Keys(l.quarantined)) {
		if unit.KindOf(u).Vital && !l.env.Store.Realised(u) {
			return l.quarantined[u].err
		}
	}
	return nil
}

// hasSynced reports whether the node has been dumped and all inputs of the agent, such as its API watches, have synced.
func (l *Loop) hasSynced() bool { return l.missingSource() == "" }

// missingSource returns the name of an input of the agent, such as an API watch, that has not synced yet. It returns ""
// if all have synced. The first dump of the node counts as an input.
func (l *Loop) missingSource() string {
	if !l.dumped {
		return state.Restored
	}
	for _, q := range l.queues {
		if source := q.concern.Missing(q.Name); source != "" {
			return source
		}
	}
	if !l.guards.renderedOnce {
		return l.guards.missingSource()
	}
	return ""
}

// Idle reports whether the agent is running and has finished all its work. All inputs, such as API watches, must have
// synced. No iteration of the loop or audit may be due, and nothing may be waiting to be rendered, written or
// acknowledged.
func (l *Loop) Idle() bool {
	auditing := l.dumping || l.auditDue || l.auditPosted || l.auditing != nil
	auditing = auditing || l.conntrackAudit.isPending()
	working := l.turns.Due() || len(l.dirty) > 0 || l.change != nil || len(l.wiring) > 0
	working = working || l.guards.missingSource() != "" || l.kubeProxy.removing
	return !l.turns.Stopped() && !auditing && !working && l.env.Store.PendingCount() == 0 && l.hasSynced()
}

// Unsettled describes the agent's unfinished work as sorted lines for diagnostics. There is a line "NAME: reason" for
// each unit that waits to be rendered, written or retried, and for each pending action such as a conntrack flush.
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
