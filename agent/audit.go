package agent

import (
	"cmp"
	"slices"

	"towtank/agent/boundary"
	"towtank/datapath"
)

// The periodic audit reads the node while Changes go on, because it seldom finds anything and takes a second on a large
// node. If the agent knows that its picture of the node is wrong, readBack reads the node while all writes wait.

// auditBatchSize is how many objects an audit compares between two events.
const auditBatchSize = 2000

func (l *Loop) scheduleAudit() {
	l.auditTimer = l.seams.Clock.AfterFunc(l.env.Cfg.AuditEvery, boundary.Background, func() {
		if l.turns.Stopped() {
			return
		}
		l.extraAudits = 0
		if l.auditing == nil {
			l.Audit()
		}
		l.scheduleAudit()
	})
}

// Audit has the node read back and repaired now.
func (l *Loop) Audit() {
	l.cancelAudit() // it may have passed what has changed since
	if !l.dumped || !l.connected || l.dumping || l.hasAntreaFlows || l.mustReadBack() {
		l.auditDue = true
		l.turns.Wake()
		return
	}
	r := l.env.Store.BeginReading()
	l.auditing = r
	l.seams.Switch.Dump(l.compareThen(r, func() {
		l.seams.Host.Dump(l.compareThen(r, func() {
			l.auditing = nil
			l.orphansReleased = false
			l.countAudit(r.End(func(k datapath.Kind) bool { return datapath.OnSwitch(k) || datapath.OnHost(k) }))
			l.turns.Wake()
		}))
	}))
}

// compareThen returns the function that takes a dump for an audit, and calls next when it has compared all of it.
func (l *Loop) compareThen(r *datapath.Reading, next func()) func([]datapath.Object, error) {
	var compare func([]datapath.Object, error)
	compare = func(dump []datapath.Object, err error) {
		if l.auditing != r || l.turns.Stopped() {
			return
		}
		n := min(len(dump), cmp.Or(l.env.Cfg.Thresholds.FirstPortion, auditBatchSize))
		if err != nil || slices.ContainsFunc(dump[:n], isRound) { // readBack handles both
			l.auditDue = l.cancelAudit()
			l.turns.Wake()
			return
		}
		r.Compare(dump[:n])
		if n == len(dump) {
			next()
			return
		}
		l.seams.Post(func() { compare(dump[n:], nil) })
	}
	return compare
}

// cancelAudit reports whether a periodic audit was under way.
func (l *Loop) cancelAudit() bool {
	if l.auditing == nil {
		return false
	}
	l.auditing.Cancel()
	l.auditing = nil
	return true
}

func isRound(o datapath.Object) bool { return o.Kind() == datapath.KindRound }
