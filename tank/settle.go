package tank

import (
	"time"

	"towtank/scenarios/lang"
)

// AutoSettle makes the cluster call [Tank.Settle] before each matcher, and before other calls that inspect the cluster,
// if anything has changed since it last settled. Requests of [Tank.Client] never settle the cluster. Neither do the
// calls inside [Tank.AdvanceUntil], or the attempts of [Tank.Within] and [Tank.Throughout].
//
// Without this option, these calls see the cluster as it is. In a cluster from [Start], a matcher then logs a warning
// if the cluster has not settled since the last change.
func AutoSettle() Option { return func(s *startConfig) { s.autoSettle = true } }

// settleState tracks the changes to the cluster, so that the Tank knows when it needs to settle.
type settleState struct {
	// auto is set by AutoSettle.
	auto bool
	// inAdvanceUntil is set while AdvanceUntil runs, whose condition inspects an unsettled cluster on purpose.
	inAdvanceUntil bool
	firstChange    lang.Step // the first change since the last settle, or nil
	needsSettle    bool      // there was a change, or time has passed, since the last settle
	warned         bool      // a warning about firstChange was logged
	changes        int       // total number of changes
	generation     int       // total number of changes and of steps that run the cluster
}

// observe is called for each step that is added to the test's recorded scenario. It notes whether the step settles the
// cluster, lets time pass, or changes the cluster.
func (s *settleState) observe(step lang.Step) {
	switch step.(type) {
	case lang.Settle:
		s.firstChange = nil
		s.needsSettle = false
		s.warned = false
		s.generation++
	case lang.Advance, lang.StepEvents:
		s.needsSettle = true
		s.generation++
	case lang.Close, lang.Stream, lang.DNS, lang.Mark, lang.Keep, lang.APIBackup:
	default:
		if !isReadOnly(step) {
			s.recordChange(step)
		}
	}
}

func (s *settleState) recordChange(step lang.Step) {
	s.needsSettle = true
	s.changes++
	s.generation++
	if s.firstChange == nil {
		s.firstChange = step
	}
}

// isReadOnly reports whether step only checks or displays the cluster. Steps that only send packets, such as probe,
// count as read-only.
func isReadOnly(step lang.Step) bool {
	switch step.(type) {
	case lang.Probe, lang.Open, lang.Send, lang.StreamStop, lang.Inject, lang.Forge, lang.Lookup, lang.Trace, lang.Get,
		lang.Dump, lang.ExpectOwner, lang.ExpectStatus, lang.ExpectEvent, lang.ExpectWrites, lang.ExpectClean,
		lang.ExpectObjects, lang.ExpectDump, lang.ExpectRecords:
		return true
	}
	return false
}

// Settle runs the cluster until the agents have no work left, and then checks the invariants, such as that each node
// has exactly the state that its agent wants. It fails the test if an invariant is violated, or if the agents are still
// busy after 30 s and no injected fault explains that.
func (k *Tank) Settle() *Tank {
	k.t.Helper()
	return k.Do("settle")
}

// SettleWithin is like [Tank.Settle], with a different time limit. Use it for work that takes longer than 30 s, such as
// a retry after a timeout.
func (k *Tank) SettleWithin(limit time.Duration) *Tank {
	k.t.Helper()
	return k.Do("settle within=" + limit.String())
}

// Advance runs the cluster for the given virtual time. On real nodes, it sleeps for that time.
func (k *Tank) Advance(d time.Duration) *Tank {
	k.t.Helper()
	return k.Do("advance " + d.String())
}

// pollInterval is how often AdvanceUntil tests its condition.
const pollInterval = 250 * time.Millisecond

// AdvanceUntil runs the cluster until the condition returns true or the limit has passed, and reports whether the
// condition was met. It calls the condition every 250 ms of the cluster's time. Calls inside the condition do not
// settle the cluster, even with [AutoSettle].
//
// Use it to wait for something that a timer causes, such as a failover. [Tank.Settle] does not wait for that.
func (k *Tank) AdvanceUntil(limit time.Duration, condition func() bool) bool {
	k.t.Helper()
	defer func(was bool) { k.inAdvanceUntil = was }(k.inAdvanceUntil)
	k.inAdvanceUntil = true
	for ; ; limit -= pollInterval {
		start, _ := k.progress()
		if condition() {
			return true
		}
		if limit <= 0 {
			return false
		}
		k.Advance(min(pollInterval, limit))
		k.extendLoop(start)
	}
}

// settleIfAuto is called before the test inspects the cluster. With AutoSettle, it settles the cluster if something may
// have changed, except inside AdvanceUntil. It also calls checkPolling, which detects a useless Eventually or
// Consistently.
func (k *Tank) settleIfAuto() {
	k.t.Helper()
	k.lock.Lock()
	// Writes to a real API server are not recorded as steps, so a joined cluster may always have changed.
	mayBeUnsettled := k.needsSettle || k.remote != nil
	due := k.auto && !k.inAdvanceUntil && mayBeUnsettled
	k.lock.Unlock()
	if due {
		k.Settle()
	}
	k.checkPolling()
}

// settleOrWarn calls settleIfAuto. If the cluster still has not settled since its last change, it logs a warning, at
// most once until the next settle. There is no warning inside AdvanceUntil, or for a cluster from Join, which runs on
// its own.
func (k *Tank) settleOrWarn() {
	k.t.Helper()
	k.settleIfAuto()
	k.lock.Lock()
	defer k.lock.Unlock()
	if k.firstChange != nil && !k.warned && !k.inAdvanceUntil && k.remote == nil {
		k.warned = true
		k.t.Logf("tank: warning: the cluster has not settled since %q, so this result may not show its effect. "+
			"Call Settle first, or start the cluster with tank.AutoSettle().", k.firstChange)
	}
}
