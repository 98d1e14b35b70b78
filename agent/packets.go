package agent

import (
	"towtank/agent/packetin"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// Inbox turns the packets that the switch sends to the agent into events for Handle.
type Inbox = packetin.Inbox

// handlePacket processes the event ev and returns true if the event is about packets that the switch sent to the agent;
// see Inbox. It returns false for any other event. A packet schedules an iteration of the loop only if it changes the
// agent's tables.
func (l *Loop) handlePacket(ev any) bool {
	switch e := ev.(type) {
	case pipeline.Answer:
		l.domains.Answer(e)
		l.env.Graph.Settle() // the report of the Pod's first packet may come before the next turn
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

// Hold processes a packet that network policies deny for now, but that a pending DNS reply may allow; see
// pipeline.IsHeld. The function send is called once, on the loop, with the OpenFlow actions for a packet-out of that
// packet.
func (l *Loop) Hold(in *openflow.PacketIn, send func([]openflow.Action)) {
	l.handlePacket(packetin.HeldIn(in, send))
}

// Record records a connection that the switch has reported. It changes nothing on the node.
func (l *Loop) Record(r *pipeline.Report) { l.handlePacket(r) }

// CountLosses updates the number of connection reports from the switch that the agent has lost. The slice meters has
// the counters of all OpenFlow meters. discardedReports is how many reports of denied or refused packets the caller has
// discarded since its last call.
func (l *Loop) CountLosses(meters []openflow.MeterCount, discardedReports uint64) {
	l.handlePacket(packetin.Losses{Meters: meters, Missed: discardedReports})
}
