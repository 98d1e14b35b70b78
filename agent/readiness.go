package agent

import (
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
)

// switchGrace is how long Open vSwitch may be down, or without its flows, before the node gives up its addresses from
// ExternalIPPools.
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

// readiness is the state from which the agent derives the boundary.Readiness that it announces to the other agents.
type readiness struct {
	forwarding forwardingState
	grace      boundary.Timer
	reported   boundary.Readiness
}

// setForwarding records whether the switch forwards packets. For forwardingInterrupted, it also starts a timer that
// changes the state to forwardingStopped after switchGrace.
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

// initForwarding infers from the first dump of the switch and the host whether the switch forwards packets:
//   - If the switch is connected and has flows, the state becomes forwardingActive.
//   - Otherwise, if the host has none of the agent's addresses, the node has rebooted, and the state becomes
//     forwardingStopped.
//   - Otherwise only Open vSwitch has restarted with the agent, and the state stays unchanged.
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

// reportReadiness computes whether this node can hold addresses from ExternalIPPools. If that readiness has changed, it
// is announced to the other agents.
func (l *Loop) reportReadiness() {
	r := &l.readiness
	if l.connected && l.firstSync.done {
		l.setForwarding(forwardingActive)
	}
	now := l.env.Impairment.Get()
	switch {
	case r.forwarding == forwardingStopped:
		now = boundary.Unable
	case !l.connected || !l.firstSync.done || l.env.View.CutOff():
		now = boundary.Recovering
	case l.env.View.IsStale():
		now = boundary.Stale
	}
	if now != r.reported && l.seams.SetReadiness != nil {
		l.seams.SetReadiness(now)
	}
	r.reported = now
}
