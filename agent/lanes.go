package agent

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/internal/plugin/unit"
)

// change is one Change on the datapath lane. Its stages run one after the other; each prefix of them
// is safe.
type change struct {
	stages      [datapath.StageEffects][]datapath.Op // by Stage-1
	failedUnits map[string]bool                      // units with an op that was not done
	aborted     bool                                 // the bundle was refused or not answered: the rest waits
	// deletedLeftover is set if something was deleted that an agent before this one left.
	deletedLeftover bool
	restoredLinks   []string // links that came back since it began, see linkChanged
	began           time.Time
}

// maxWiringOps is the number of links that are made or removed at once.
const maxWiringOps = 8

// dispatch sends off what can go now on each lane.
func (l *Loop) dispatch() {
	if l.mustReadBack() {
		// A dump must not cross an op: nothing new leaves until what is in flight has come back.
		if l.change == nil && len(l.wiring) == 0 {
			l.readBack()
		}
		return
	}
	l.dispatchWiring()
	l.dispatchDatapath()
}

// mustReadBack reports whether something is to be read back: while the switch is away, of the host.
func (l *Loop) mustReadBack() bool {
	if !l.connected {
		return l.dumped && (l.auditDue || l.env.Store.Unknown(datapath.OnHost))
	}
	return l.auditDue || l.env.Store.Unknown(datapath.OnSwitch) || l.env.Store.Unknown(datapath.OnHost)
}

// isWiring reports whether an op goes by the wiring lane: the link of a sandbox.
func isWiring(op datapath.Op) bool {
	return op.Kind() == datapath.KindLink && len(op.Units) > 0 && unit.KindOf(op.Units[0]).Wired
}

// dispatchWiring makes and removes links of sandboxes, several at once and one per sandbox. A link is
// removed only when the port and the flows are known to be gone, because OVS reuses port numbers.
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

// heldByQuarantine reports whether an op has to wait because a unit that it belongs to is quarantined. What the host has for all,
// for other nodes and for Services stands each for itself: of that only what was refused waits. An object that is to be
// there waits only for the unit that it is written for: the others may have given it up. An effect, such as forgetting
// connections, waits for all of them, as it depends on the flows of each.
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

// dispatchDatapath sends the next Change off, if none is in flight.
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
		// A port follows its link: a unit's stage order holds across lanes.
		if op.Kind() == datapath.KindPort && !op.Delete() && len(op.Units) > 0 {
			return !l.env.Store.UnitPending(op.Units[0], datapath.KindLink)
		}
		return true
	})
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

// sortOps returns the ops of a stage sorted: made bottom-up (groups before the flows that use them), then deleted
// top-down; what is equal stays in the order in which it became pending.
func sortOps(ops []datapath.Op) []datapath.Op {
	const deletes = 100 // above all places of what is made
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

// needsGateway reports whether an op is for a route that the kernel takes only after the one that leads to its gateway.
func needsGateway(op datapath.Op) bool {
	if op.Kind() != datapath.KindRoute {
		return false
	}
	r, ok := objectOf(op).(host.Route)
	return ok && r.Via.IsValid() && !r.Onlink
}

// runStages applies the stage and those after it.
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
	if c.deletedLeftover {
		l.env.Store.Forget(datapath.IsEffect) // what was there made entries until it went
	}
	l.runEffects(l.runnableOps(c, c.stages[datapath.StageEffects-1]))
	l.turns.Wake()
}

// takeEarlyEffects takes the effects out of a Change that follow from the bundle alone, or for whose units it was all: they
// do not wait for what is removed. Connections would go on meanwhile with an Egress IP that the node gives up.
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

// runnableOps returns the ops of a stage whose units had no failure in an earlier one; the others go
// back to the Store untried. What follows from a Change that was done in part is not known.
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
	return runnable
}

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
			continue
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

// isOptional reports whether traffic of Pods goes on without an object: the host's own way to the Pods of other nodes, to
// Services, and of those from outside. The flows of its units are made also if it is refused.
func isOptional(op datapath.Op) bool {
	needed := func(name string) bool { return unit.KindOf(name).Host != unit.HoldsNothing }
	return datapath.OnHost(op.Kind()) && !slices.ContainsFunc(op.Units, needed)
}
