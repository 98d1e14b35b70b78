package agent

import (
	"towtank/agent/internal/domains"
	"towtank/agent/internal/rule"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// Answer takes a packet that a trusted resolver has sent to a Pod's address, see pipeline.IsAnswer.
func (l *Loop) Answer(a pipeline.Answer) {
	l.domains.Answer(a)
	l.state.Graph.Settle() // the report of the Pod's first packet may come before the next turn
}

// Hold takes a packet that policies have denied for now, see pipeline.IsHeld. It calls send once, on the loop, with the
// actions of a packet-out.
func (l *Loop) Hold(in *openflow.PacketIn, send func([]openflow.Action)) { l.domains.Hold(in, send) }

// DeniedEarly reports whether the mode is audit, and a packet was reported only because it was faster than the flows
// for an answer of DNS. With enforce, such a packet is held instead.
func (l *Loop) DeniedEarly(d rule.Drop) bool { return l.state.Early != nil && l.state.Early(d) }

// DomainCounts returns what the metrics show about domain names.
func (l *Loop) DomainCounts() domains.Counts { return l.domains.Counts() }
