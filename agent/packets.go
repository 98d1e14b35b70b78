package agent

import (
	"towtank/agent/packetin"
	"towtank/agent/pipeline"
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
