package agent

import (
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
)

// switchGrace is how long Open vSwitch may be down, or without its flows, before the node gives up its addresses.
const switchGrace = 15 * time.Second

// forwarding is whether the node's switch forwards packets, as far as the agent knows.
type forwarding int

const (
	// interrupted: the switch is not read yet, is disconnected, or is getting its flows back. A timer ends this state.
	interrupted forwarding = iota
	// forwards: the switch has the flows of this agent, or of the one before it.
	forwards
	// stopped: the node has booted, or the interruption took too long.
	stopped
)

// readiness derives what the agent tells the other members about its node.
type readiness struct {
	forwarding forwarding
	grace      boundary.Timer
	told       boundary.Readiness
}

func (l *Loop) setForwarding(f forwarding) {
	r := &l.readiness
	if r.grace != nil {
		r.grace.Stop()
	}
	r.forwarding = f
	r.grace = nil
	if f == interrupted {
		r.grace = l.seams.Clock.AfterFunc(switchGrace, boundary.Background, func() {
			l.setForwarding(stopped)
			l.turns.Wake()
		})
	}
}

// foundAtStart judges the node by its first dump. A switch without flows stays interrupted if the host still has the
// agent's addresses, because then only Open vSwitch has restarted along with the agent.
func (l *Loop) foundAtStart(onSwitch, onHost []datapath.Object) {
	has := func(objects []datapath.Object, kinds ...datapath.Kind) bool {
		return slices.ContainsFunc(objects, func(o datapath.Object) bool { return slices.Contains(kinds, o.Kind()) })
	}
	switch {
	case l.connected && has(onSwitch, datapath.KindFlow, datapath.KindRound):
		l.setForwarding(forwards)
	case !has(onHost, datapath.KindAddress):
		l.setForwarding(stopped)
	}
}

// tellReadiness tells the other members if the node's readiness has changed.
func (l *Loop) tellReadiness() {
	r := &l.readiness
	if l.connected && l.firstSync.done {
		l.setForwarding(forwards)
	}
	now := boundary.Ready
	switch {
	case r.forwarding == stopped:
		now = boundary.Unable
	case !l.connected || !l.firstSync.done || l.env.CutOff():
		now = boundary.Recovering
	}
	if now != r.told && l.seams.SetReadiness != nil {
		l.seams.SetReadiness(now)
	}
	r.told = now
}
