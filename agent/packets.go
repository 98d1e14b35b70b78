package agent

import (
	"towtank/agent/internal/packetin"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// Inbox turns the packets that the switch sends to the agent into events for Handle.
type Inbox = packetin.Inbox

// handlePacket processes ev if it comes from an Inbox, and returns false for any other event. A packet starts a turn
// only if it changes a table.
func (l *Loop) handlePacket(ev any) bool {
	switch e := ev.(type) {
	case pipeline.Answer:
		l.domains.Answer(e)
		l.state.Graph.Settle() // the report of the Pod's first packet may come before the next turn
	case packetin.Held:
		l.domains.Hold(e)
	case packetin.Denied:
		l.domains.Denied(e.Drop)
	case *pipeline.Report:
		l.observer.Record(e)
	case packetin.Losses:
		l.observer.Metered(e.Meters)
		l.observer.Missed(e.Missed)
	default:
		return false
	}
	return true
}

// Answer processes a DNS reply that a trusted resolver has sent to a Pod's address; see pipeline.IsAnswer.
func (l *Loop) Answer(a pipeline.Answer) { l.handlePacket(a) }

// Hold processes a packet that policies deny for now, but that a pending DNS reply may allow; see pipeline.IsHeld. It
// calls send once, on the loop, with the actions for a packet-out.
func (l *Loop) Hold(in *openflow.PacketIn, send func([]openflow.Action)) {
	l.handlePacket(packetin.HeldIn(in, send))
}

// Record records a connection that the switch has reported. It changes nothing on the node.
func (l *Loop) Record(r *pipeline.Report) { l.handlePacket(r) }

// CountLosses updates the number of connection reports that the agent has lost. meters has the counters of all meters.
// missed is how many reports of denied or refused packets the caller has discarded since its last call.
func (l *Loop) CountLosses(meters []openflow.MeterCount, missed uint64) {
	l.handlePacket(packetin.Losses{Meters: meters, Missed: missed})
}
