package agent

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"towtank/agent/pipeline"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/host"
)

// change is a batch of operations in flight (a Change) that brings the switch and the host to the desired state. The
// operations are grouped into stages, which run in order. The node is in a safe state after each stage.
type change struct {
	stages      [datapath.StageEffects][]datapath.Op // indexed by Stage-1
	failedUnits map[string]bool                      // units with an op that did not succeed
	// aborted is set if the bundle failed or the connection to the switch changed. Later stages are then skipped.
	aborted bool
	// deletedLeftover is set if the Change deleted an object that a previous agent process left behind.
	deletedLeftover bool
	// skippedRelease is set if a failure kept the Change from removing an Egress IP.
	skippedRelease bool
	restoredLinks  []string // links that came up during the Change; see linkChanged
	began          time.Time
}

// maxWiringOps is the maximum number of sandbox links that are created or deleted concurrently.
const maxWiringOps = 8

// dispatch sends the pending operations that can run now to the node. Operations on the links of Pod sandboxes are sent
// separately from all others. If the node must be dumped first, dispatch sends nothing, and starts the dump once no
// operation is in flight.
func (l *Loop) dispatch() {
	if l.mustReadBack() {
		// A dump must not overlap a write, so send nothing new and wait for the ops in flight.
		if l.change == nil && len(l.wiring) == 0 {
			l.readBack()
		}
		return
	}
	l.dispatchWiring()
	l.dispatchDatapath()
}

// mustReadBack reports whether the agent must dump the switch or the host before its next write. That is so if a check
// of the whole node (an audit) is due, or the state of an object is unknown. While the switch is disconnected, only the
// host is considered.
func (l *Loop) mustReadBack() bool {
	if !l.connected {
		return l.dumped && (l.auditDue || l.env.Store.Unknown(datapath.OnHost))
	}
	return l.auditDue || l.env.Store.Unknown(datapath.OnSwitch) || l.env.Store.Unknown(datapath.OnHost)
}

// isWiring reports whether op creates or deletes the network link of a Pod sandbox. Such operations run in their own
// queue; see dispatchWiring.
func isWiring(op datapath.Op) bool {
	return op.Kind() == datapath.KindLink && len(op.Units) > 0 && unit.KindOf(op.Units[0]).Wired
}

// dispatchWiring starts the pending operations that create or delete the network links of Pod sandboxes. At most
// maxWiringOps run at once by default, and only one for each sandbox. It deletes a link only after the sandbox's port
// and flows are gone, because OVS reuses port numbers.
func (l *Loop) dispatchWiring() {
	limit := cmp.Or(l.env.Cfg.Thresholds.Wirings, maxWiringOps)
	if len(l.wiring) >= limit || l.dumping {
		return
	}
	ops := l.env.Store.Pending(func(op datapath.Op) bool {
		return isWiring(op) && !l.heldByQuarantine(op) && !l.wiring[op.Units[0]]
	})
	for _, op := range sortOps(ops) {
		if len(l.wiring) >= limit {
			return
		}
		name := op.Units[0]
		stage := datapath.StageHostAdd
		if op.Delete() {
			if l.env.Store.UnitPending(name, datapath.KindFlow, datapath.KindPort) {
				continue
			}
			stage = datapath.StageHostDelete
		}
		l.wiring[name] = true
		single := []datapath.Op{op}
		l.env.Store.Sent(single)
		l.stats.Ops++
		l.seams.Host.Apply(stage, single, func(r []datapath.OpResult) {
			delete(l.wiring, name)
			l.env.Store.Answered(single, r)
			l.quarantineRefused(single, r)
			l.turns.Wake()
		})
	}
}

// heldByQuarantine reports whether op must wait because its unit, such as a Service port, is in a retry backoff
// (quarantine). A unit enters that backoff when the node rejects one of its objects.
//
// Several units may share op's object. An installation then waits only for the unit whose version of the object is
// written, because the other units may no longer want the object. A deletion waits for all the units. So does an action
// such as a conntrack flush, which depends on the flows of each unit.
//
// Some kinds of units have host objects that are independent of each other; see unit.Kind.Host. An op on such an object
// waits only if that same object was rejected.
func (l *Loop) heldByQuarantine(op datapath.Op) bool {
	units := op.Units
	if !op.Delete() && !datapath.IsEffect(op.Kind()) && len(units) > 1 {
		units = units[:1]
	}
	for _, u := range units {
		perObject := datapath.OnHost(op.Kind()) && unit.KindOf(u).Host != unit.HoldsAll
		if q := l.quarantined[u]; q != nil && !q.released && (!perObject || q.refused[op.Key()]) {
			return true
		}
	}
	return false
}

// dispatchDatapath starts the next batch of writes to the switch and the host (a Change). The batch has the pending
// operations that can run now, except those on the links of Pod sandboxes. It does nothing while another Change or a
// dump of the node is in flight.
func (l *Loop) dispatchDatapath() {
	if l.change != nil || l.dumping {
		return
	}
	guarded := l.heldByGuards()
	ops := l.env.Store.Pending(func(op datapath.Op) bool {
		if isWiring(op) || (l.hasAntreaFlows && !addsOwnPort(op)) || l.heldByQuarantine(op) || guarded(op) {
			return false
		}
		switch {
		case datapath.OnSwitch(op.Kind()):
			if !l.connected {
				return false
			}
		case datapath.IsEffect(op.Kind()):
			return l.canRunEffect(op)
		case op.Delete() && !l.connected && pipeline.DropsUnknownMarks(op.Old):
			return false // the switch may come back with its flows, which still set marks
		}
		// A port must wait for its link, which is created on the wiring lane.
		if op.Kind() == datapath.KindPort && !op.Delete() && len(op.Units) > 0 {
			return !l.env.Store.UnitPending(op.Units[0], datapath.KindLink)
		}
		return true
	})
	ops = l.releasesFirst(ops)
	if len(ops) == 0 {
		return
	}
	c := &change{failedUnits: map[string]bool{}, began: l.seams.Clock.Now()}
	var sizes [len(c.stages)]int
	for _, op := range ops {
		sizes[datapath.StageOf(op.Kind(), op.Delete())-1]++
	}
	if s := slices.Index(sizes[:], len(ops)); s >= 0 {
		c.stages[s] = ops // most Changes are one bundle and nothing else
	} else {
		for _, op := range ops {
			s := datapath.StageOf(op.Kind(), op.Delete()) - 1
			if c.stages[s] == nil {
				c.stages[s] = make([]datapath.Op, 0, sizes[s])
			}
			c.stages[s] = append(c.stages[s], op)
		}
	}
	for i := range c.stages {
		c.stages[i] = sortOps(c.stages[i])
	}
	l.env.Store.Sent(ops)
	l.stats.Changes++
	l.stats.Ops += uint64(len(ops))
	l.change = c
	l.runStages(datapath.StageHostAdd)
}

// maxSkippedReleases is how many batches of writes may fail before reaching their removal of an Egress IP. The next
// batch then has only such removals; see releasesFirst.
const maxSkippedReleases = 2

// releasesFirst returns the operations for the next batch of writes. That is normally all of ops. After
// maxSkippedReleases batches have failed before they could remove an Egress IP, it returns only such removals.
//
// A batch removes addresses last, so it never gets that far while an earlier write keeps failing. Two nodes would then
// answer for an Egress IP that has moved.
func (l *Loop) releasesFirst(ops []datapath.Op) []datapath.Op {
	if !slices.ContainsFunc(ops, releasesAddress) {
		l.skippedReleases = 0
		return ops
	}
	if l.skippedReleases < maxSkippedReleases {
		return ops
	}
	l.skippedReleases = 0
	return slices.DeleteFunc(ops, func(op datapath.Op) bool { return !releasesAddress(op) })
}

// releasesAddress reports whether op removes an Egress IP or a load-balancer IP from this node. Removing the proxy
// neighbour entry for such an address counts too.
func releasesAddress(op datapath.Op) bool {
	isAddress := op.Kind() == datapath.KindAddress || op.Kind() == datapath.KindNeighbour
	return isAddress && op.Delete() && len(op.Units) > 0 && unit.KindOf(op.Units[0]) == unit.EgressIP.Kind
}

// sortOps returns the given operations in dependency order. Additions come first, and an object precedes the objects
// that use it: for example, groups precede flows. Deletions follow, in the reverse order. Operations of equal rank keep
// the order in which they became pending.
func sortOps(ops []datapath.Op) []datapath.Op {
	const deletes = 100 // greater than the rank of any addition
	return datapath.Arranged(ops, func(op datapath.Op) int {
		p := 2 * datapath.Rank(op.Kind())
		if needsGateway(op) {
			p++
		}
		if op.Delete() {
			return deletes - p
		}
		return p
	})
}

// needsGateway reports whether op is for a route via a gateway, which the kernel accepts only after the route to that
// gateway exists.
func needsGateway(op datapath.Op) bool {
	if op.Kind() != datapath.KindRoute {
		return false
	}
	r, ok := objectOf(op).(host.Route)
	return ok && r.Via.IsValid() && !r.Onlink
}

// runStages starts the first non-empty stage of the Change in flight, searching from the given stage onwards. When that
// stage completes, stageDone calls runStages again. When no stage is left, runStages ends the Change and starts its
// remaining conntrack flushes and announcements.
func (l *Loop) runStages(stage datapath.Stage) {
	c := l.change
	for ; stage < datapath.StageEffects; stage++ {
		if stage == datapath.StageBundle+1 {
			l.runEffects(l.runnableOps(c, c.takeEarlyEffects()))
		}
		ops := l.runnableOps(c, c.stages[stage-1])
		if len(ops) == 0 {
			continue
		}
		done := func(r []datapath.OpResult) { l.stageDone(stage, ops, r) }
		switch stage {
		case datapath.StageHostAdd, datapath.StageHostDelete:
			l.seams.Host.Apply(stage, ops, done)
		default:
			l.seams.Switch.Apply(stage, ops, done)
		}
		return
	}
	l.stats.ChangeTime.Observe(l.seams.Clock.Now().Sub(c.began))
	l.change = nil
	if c.skippedRelease {
		l.skippedReleases++
	}
	if c.deletedLeftover {
		l.env.Store.Forget(datapath.IsEffect) // the leftover created conntrack entries until now
	}
	l.runEffects(l.runnableOps(c, c.stages[datapath.StageEffects-1]))
	l.turns.Wake()
}

// takeEarlyEffects returns the conntrack flushes and address announcements that can start right after the OpenFlow
// bundle, and removes them from the batch of writes c. Such an action can start early if it depends only on flows, or
// if its units, such as Egress IPs, have no operations in later stages.
//
// If these actions waited for the later stages, which delete objects, connections would keep using an Egress IP that
// the node is giving up.
func (c *change) takeEarlyEffects() []datapath.Op {
	if len(c.stages[datapath.StageEffects-1]) == 0 {
		return nil
	}
	unfinished := map[string]bool{}
	for _, ops := range c.stages[datapath.StageBundle : datapath.StageEffects-1] {
		for _, op := range ops {
			for _, u := range op.Units {
				unfinished[u] = true
			}
		}
	}
	var now, later []datapath.Op
	for _, op := range c.stages[datapath.StageEffects-1] {
		if c, ok := objectOf(op).(datapath.Connections); !(ok && c.MadeByFlows()) &&
			slices.ContainsFunc(op.Units, func(u string) bool { return unfinished[u] }) {
			later = append(later, op)
		} else {
			now = append(now, op)
		}
	}
	c.stages[datapath.StageEffects-1] = later
	return now
}

// runnableOps returns the given operations that may still run in the batch of writes c. It drops the operations of each
// unit, such as a Pod sandbox, that is in c.failedUnits because of a failure in an earlier stage. If the batch was
// aborted, it drops all operations.
//
// It reports the dropped operations to the Store as Skipped. Conntrack flushes and announcements are reported as
// Unknown instead, because a partly applied batch leaves conntrack in an unknown state.
func (l *Loop) runnableOps(c *change, ops []datapath.Op) []datapath.Op {
	if !c.aborted && len(c.failedUnits) == 0 {
		return ops
	}
	var runnable, skipped []datapath.Op
	for _, op := range ops {
		if c.aborted || slices.ContainsFunc(op.Units, func(u string) bool { return c.failedUnits[u] }) {
			skipped = append(skipped, op)
		} else {
			runnable = append(runnable, op)
		}
	}
	outcome := datapath.Skipped
	if len(skipped) > 0 && datapath.IsEffect(skipped[0].Kind()) {
		outcome = datapath.Unknown
	}
	l.env.Store.Answered(skipped, datapath.AllResults(len(skipped), outcome, nil))
	c.skippedRelease = c.skippedRelease || slices.ContainsFunc(skipped, releasesAddress)
	return runnable
}

// stageDone is called when a stage of the current batch of writes has completed. It records the result r[i] of each
// operation ops[i], and runs the next stage. If the node has rejected an operation, the unit that owns it, such as a
// Service port, enters a retry backoff.
func (l *Loop) stageDone(stage datapath.Stage, ops []datapath.Op, r []datapath.OpResult) {
	if l.turns.Stopped() {
		return
	}
	if len(r) != len(ops) {
		err := fmt.Errorf("stage %s: %d results for %d ops", stage, len(r), len(ops))
		r = datapath.AllResults(len(ops), datapath.Unknown, err)
	}
	l.env.Store.Answered(ops, r)
	l.quarantineRefused(ops, r)
	c := l.change
	l.retryOnLinks(c.restoredLinks)
	for i := range r {
		if r[i].Outcome == datapath.Done {
			c.deletedLeftover = c.deletedLeftover || (ops[i].Leftover && ops[i].Delete())
			l.requestConntrackAudit(ops[i])
			continue
		}
		if r[i].Outcome == datapath.Skipped && releasesAddress(ops[i]) {
			c.skippedRelease = true
		}
		if stage == datapath.StageBundle {
			c.aborted = true
		}
		if isOptional(ops[i]) {
			continue
		}
		for _, u := range ops[i].Units {
			c.failedUnits[u] = true
		}
	}
	l.runStages(stage + 1)
}

// isOptional reports whether op is for a host object that Pod traffic does not need. Examples are the host's own routes
// to remote Pods and to Services, and the host's rules for external clients. If such an op fails, the agent still
// installs the flows for the same remote node or Service.
func isOptional(op datapath.Op) bool {
	needed := func(name string) bool { return unit.KindOf(name).Host != unit.HoldsNothing }
	return datapath.OnHost(op.Kind()) && !slices.ContainsFunc(op.Units, needed)
}
