package agent

import (
	"cmp"
	"slices"

	"towtank/agent/boundary"
	"towtank/datapath"
)

// The periodic audit compares the node with the Store while Changes continue, because it rarely finds a difference and
// takes a second on a large node. If the agent already knows that the Store is out of date, it uses readBack instead,
// which pauses all writes.

// auditBatchSize is how many objects an audit compares before it lets the loop handle other events. An audit compares
// the flows, routes and other objects on the node with the agent's record of them.
const auditBatchSize = 2000

// objectsPerUnit converts a test's Thresholds.FirstPortion, which counts units, to a smaller batch for audits.
const objectsPerUnit = 10

// scheduleAudit starts the timer for the periodic comparison of the node with the desired state. The timer calls Audit
// at the interval Config.AuditEvery, and skips a call if the previous audit is still running.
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

// Audit starts an audit now: the agent dumps the switch and the host, and repairs any differences from the desired
// state. An audit that is already running is cancelled first.
//
// Normally, writes to the node continue during the audit. If that is not possible, for example while the switch is
// disconnected, Audit schedules a dump that pauses all writes instead.
func (l *Loop) Audit() {
	l.cancelAudit() // it may have compared objects that have changed since
	if !l.dumped || !l.connected || l.dumping || l.hasAntreaFlows || l.mustReadBack() {
		l.auditDue = true
		l.turns.Wake()
		return
	}
	r := l.env.Store.BeginReading()
	l.auditing = r
	l.seams.Switch.Dump(l.compareThen(r, func() {
		l.seams.Host.Dump(func(hostDump []datapath.Object, err error) {
			compare := l.compareThen(r, func() { l.endAudit(r, hostDump) })
			compare(hostDump, err)
		})
	}))
}

// endAudit stores the differences that the audit r has found, so that the next turn repairs them.
func (l *Loop) endAudit(r *datapath.Reading, hostDump []datapath.Object) {
	l.auditing = nil
	onNode := func(k datapath.Kind) bool { return datapath.OnSwitch(k) || datapath.OnHost(k) }
	l.countAudit(l.loadAndCountRepairs(hostDump, func() int { return r.End(onNode) }))
	l.turns.Wake()
}

// compareThen returns the callback that receives a dump of the switch or the host during the audit r. The callback
// compares the dump in batches with the agent's record of the node, and calls onFinished after the last batch. If the
// dump failed or contains Antrea's flows, the callback cancels the audit and schedules a call of readBack instead.
func (l *Loop) compareThen(r *datapath.Reading, onFinished func()) func([]datapath.Object, error) {
	var compare func([]datapath.Object, error)
	compare = func(dump []datapath.Object, err error) {
		if l.auditing != r || l.turns.Stopped() {
			return
		}
		n := min(len(dump), cmp.Or(objectsPerUnit*l.env.Cfg.Thresholds.FirstPortion, auditBatchSize))
		if err != nil || slices.ContainsFunc(dump[:n], isRound) { // readBack handles both
			l.auditDue = l.cancelAudit()
			l.turns.Wake()
			return
		}
		r.Compare(dump[:n])
		if n == len(dump) {
			onFinished()
			return
		}
		l.seams.Post(func() { compare(dump[n:], nil) })
	}
	return compare
}

// cancelAudit cancels the running periodic audit, and reports whether there was one.
func (l *Loop) cancelAudit() bool {
	if l.auditing == nil {
		return false
	}
	l.auditing.Cancel()
	l.auditing = nil
	return true
}

// isRound reports whether o is the placeholder object that stands, in a dump of the switch, for all flows left by
// Antrea's agent.
func isRound(o datapath.Object) bool { return o.Kind() == datapath.KindRound }
