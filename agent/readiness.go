package agent

import (
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
)

// switchGrace is how long Open vSwitch may be down, or without its flows, before the node gives up its addresses.
const switchGrace = 15 * time.Second

// forwardingState describes whether the node's switch forwards packets, as far as the agent knows.
type forwardingState int

const (
	// forwardingInterrupted means that the switch has not been dumped yet, is disconnected, or is getting its flows
	// back. After switchGrace, the state becomes forwardingStopped.
	forwardingInterrupted forwardingState = iota
	// forwardingActive means that the switch has the flows of this agent or of the previous one.
	forwardingActive
	// forwardingStopped means that the node has just booted, or that an interruption lasted too long.
	forwardingStopped
)

// readiness is the state from which the agent derives the boundary.Readiness that it announces to other members.
type readiness struct {
	forwarding forwardingState
	grace      boundary.Timer
	reported   boundary.Readiness
}

// setForwarding sets the forwarding state. For forwardingInterrupted, it starts the grace timer.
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

// initForwarding sets the forwarding state from the first dump. A switch with flows is active. Without flows, the state
// is stopped, unless the host still has the agent's addresses: then the node did not reboot, only Open vSwitch
// restarted with the agent, and the state stays interrupted.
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

// reportReadiness computes the node's readiness, and announces it to the other members if it has changed.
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
