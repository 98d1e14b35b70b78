package agent

import (
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
)

// switchGrace is how long Open vSwitch may be down, or without its flows, before the node gives up its addresses.
const switchGrace = 15 * time.Second

// forwardingState is whether the node's switch forwards packets, as far as the agent knows.
type forwardingState int

const (
	// interrupted: the switch is not read yet, is disconnected, or is getting its flows back. A timer ends this state.
	forwardingInterrupted forwardingState = iota
	// forwards: the switch has the flows of this agent, or of the one before it.
	forwardingActive
	// stopped: the node has booted, or the interruption took too long.
	forwardingStopped
)

// readiness derives what the agent tells the other members about its node.
type readiness struct {
	forwarding forwardingState
	grace      boundary.Timer
	reported   boundary.Readiness
}

func (l *Loop) setForwarding(f forwardingState) {
	r := &l.readiness
	if r.grace != nil {
		r.grace.Stop()
	}
	r.forwarding = f
	r.grace = nil
	if f == forwardingInterrupted {
		r.grace = l.seams.Clock.AfterFunc(switchGrace, boundary.Background, func() {
			l.setForwarding(forwardingStopped)
			l.turns.Wake()
		})
	}
}

// initForwarding judges the node by its first dump. A switch without flows stays interrupted if the host still has the
// agent's addresses, because then only Open vSwitch has restarted along with the agent.
func (l *Loop) initForwarding(onSwitch, onHost []datapath.Object) {
	has := func(objects []datapath.Object, kinds ...datapath.Kind) bool {
		return slices.ContainsFunc(objects, func(o datapath.Object) bool { return slices.Contains(kinds, o.Kind()) })
	}
	switch {
	case l.connected && has(onSwitch, datapath.KindFlow, datapath.KindRound):
		l.setForwarding(forwardingActive)
	case !has(onHost, datapath.KindAddress):
		l.setForwarding(forwardingStopped)
	}
}

// reportReadiness tells the other members if the node's readiness has changed.
func (l *Loop) reportReadiness() {
	r := &l.readiness
	if l.connected && l.firstSync.done {
		l.setForwarding(forwardingActive)
	}
	now := boundary.Ready
	switch {
	case r.forwarding == forwardingStopped:
		now = boundary.Unable
	case !l.connected || !l.firstSync.done || l.env.CutOff():
		now = boundary.Recovering
	}
	if now != r.reported && l.seams.SetReadiness != nil {
		l.seams.SetReadiness(now)
	}
	r.reported = now
}
