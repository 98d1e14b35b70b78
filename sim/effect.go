package sim

import (
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/sim/effects"
)

var (
	errFault   = errors.New("refused by a fault of the scenario")
	errTimeout = errors.New("no answer")
)

// timeoutAfter is how long an agent's operation waits before it fails with errTimeout, if an injected fault has dropped
// the request or the reply.
const timeoutAfter = 2 * time.Second

// effect is one operation of an agent on its node or on the API server. It takes virtual time, and an injected fault
// can make it fail.
type effect struct {
	class string
	units []string
	text  string
	cost  time.Duration // 0: the declared latency of the class
	// lane names the event queue in which the effect runs once its latency has passed. Latencies vary, so an effect may
	// overtake an earlier one even in the same lane.
	lane string
	// do performs the operation.
	do func()
	// respond passes the result to the agent.
	respond func()
	// fail passes err to the agent. If unknown is set, the operation timed out, and may or may not have been performed.
	fail func(err error, unknown bool)
}

// effect schedules the operation e to run after its simulated latency. The agent then receives the result as an event.
// The operation is dropped if the agent dies first.
func (p *proc) effect(e effect) {
	n := p.node
	w := n.world
	cost := e.cost
	if cost == 0 {
		cost = effects.Latency(e.class, 0)
	}
	// Latencies vary by a quarter, so that no scenario depends on one order.
	cost = cost*3/4 + time.Duration(w.chance.Order.Int64N(int64(cost)/2+1))
	if e.class == effects.IPAM {
		// host-local takes a lock: calls are served in the order in which they come.
		if n.ipamFree.Before(w.queue.Now()) {
			n.ipamFree = w.queue.Now()
		}
		n.ipamFree = n.ipamFree.Add(cost)
		cost = n.ipamFree.Sub(w.queue.Now())
	}
	w.queue.After(w.beginWork(cost), boundary.Work, n.name+"/"+e.lane, e.class, func() {
		if p.dead {
			return
		}
		p.runEffect(&e)
	})
}

// runEffect performs the operation e now, records it in the node's journal, and posts the result to the agent. An
// injected fault may instead skip the operation, replace the result with an error, or kill the agent.
func (p *proc) runEffect(e *effect) {
	n := p.node
	w := n.world
	mode := n.faults.Hit(e.class)
	if mode == effects.Die {
		n.record(e, mode)
		w.killAgent(n, "fault before "+e.class)
		w.scheduleRestart(n)
		return
	}
	performed := false
	switch mode {
	case "", effects.Late, effects.LostReply, effects.DieAfter:
		performed = true
		if w.BeforeEffect != nil {
			w.BeforeEffect(n)
		}
		n.withholdPorts = mode == effects.Late
		e.do()
		n.withholdPorts = false
	}
	n.record(e, mode)
	if performed {
		w.afterEffect(n)
	}
	post := func(fn func()) { p.post("result "+e.class, fn) }
	switch mode {
	case "", effects.Late:
		post(e.respond)
	case effects.Refuse:
		post(func() { e.fail(errFault, false) })
	case effects.Conflict:
		post(func() { e.fail(errConflict, false) })
	case effects.Timeout, effects.LostReply:
		n.pendingTimeouts++
		w.queue.After(timeoutAfter, boundary.Work, n.name+"/"+e.lane, "timeout "+e.class, func() {
			n.pendingTimeouts--
			if !p.dead {
				post(func() { e.fail(errTimeout, true) })
			}
		})
	case effects.DieAfter:
		w.killAgent(n, "fault after "+e.class)
		w.scheduleRestart(n)
	}
}

// scheduleRestart schedules the restart of an agent or the controller that an injected fault has killed. The delay is
// Options.RestartAfterDeath. If that option is not positive, there is no restart.
func (w *World) scheduleRestart(n *Node) {
	if w.opts.RestartAfterDeath <= 0 {
		return
	}
	w.queue.After(w.opts.RestartAfterDeath, boundary.Work, n.name+"/init", "start", func() {
		if n == w.controllerNode {
			w.startController()
		} else {
			w.startAgent(n)
		}
	})
}

// record appends the operation e to the node's journal and to the event log. mode is the injected fault that hit the
// operation, or "".
func (n *Node) record(e *effect, mode effects.Mode) {
	n.effects++
	n.journal = append(n.journal,
		effects.Entry{At: n.world.queue.Now(), Class: e.class, Units: e.units, About: n.aboutUnits(e.units),
			Text:  e.text,
			Fault: mode})
	line := append(make([]string, 0, 8), e.class)
	if len(e.units) > 0 {
		line = append(line, " [", strings.Join(e.units, " "), "]")
	}
	if mode != "" {
		line = append(line, " fault=", string(mode))
	}
	if e.text != "" {
		line = append(line, " ", e.text)
	}
	n.world.log.Add(n.world.queue.Now(), "effect", n.name, line...)
}

// aboutUnits returns the Kubernetes objects, such as pod/NS/NAME, that the given units belong to. A unit is a named set
// of datapath objects that the agent computes together. Only the units of Pod sandboxes and of Egresses are considered.
//
// The result also includes the Kubernetes objects that each unit belonged to at its previous write. For that purpose,
// aboutUnits saves the current ones in n.objectsByUnit.
func (n *Node) aboutUnits(units []string) []string {
	var out []string
	for _, u := range units {
		switch unit.KindOf(u) {
		case unit.Sandbox.Kind, unit.EgressIP.Kind, unit.PodEgress.Kind:
		default:
			continue
		}
		last := n.objectsByUnit[u]
		out = append(out, last...)
		if n.agent == nil || n.agent.loop == nil {
			continue
		}
		if now := loopOf(n.agent).About(u); len(now) > 0 && !slices.Equal(now, last) {
			n.objectsByUnit[u] = now
			out = append(out, now...)
		}
	}
	return out
}

// unitsOf returns the unit names in the Units fields of all ops, sorted and without duplicates.
func unitsOf(ops []datapath.Op) []string {
	seen := map[string]bool{}
	var out []string
	for _, op := range ops {
		for _, u := range op.Units {
			if !seen[u] {
				seen[u] = true
				out = append(out, u)
			}
		}
	}
	slices.Sort(out)
	return out
}

// maxOpsText is the maximum number of datapath operations that the journal and the event log show in full for one
// write. A large cluster uses maxOpsTextIfLarge instead, because its journals would take too much memory.
const maxOpsText, maxOpsTextIfLarge = 500, 20

// opsText formats datapath operations for the journal and the event log. If there are too many (see maxOpsText), it
// returns only their count and a hash of their text, so that World.LogHash still depends on them.
func (w *World) opsText(ops []datapath.Op) string {
	if len(ops) > maxOpsText || (w.isLarge() && len(ops) > maxOpsTextIfLarge) {
		h := fnv.New64a()
		var text []byte
		for _, op := range ops {
			for _, o := range [2]datapath.Object{op.Old, op.New} {
				text = text[:0]
				if o != nil {
					text = append(text, o.String()...)
				}
				_, _ = h.Write(append(text, 0)) // a hash does not fail
			}
		}
		return fmt.Sprintf("%d ops %016x", len(ops), h.Sum64())
	}
	var few [4096]byte // enough for most Changes; the returned string is a copy of the exact size
	text := few[:0]
	for i, op := range ops {
		if i > 0 {
			text = append(text, "; "...)
		}
		text = op.AppendText(text)
	}
	return string(text)
}
