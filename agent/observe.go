package agent

import (
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/seen"
)

// Record records a connection that the switch has reported. It changes nothing on the node.
func (l *Loop) Record(r *pipeline.Report) { l.observer.Record(r) }

// CountLosses takes the counters of all meters, from which the agent learns how many reports it has lost. missed is how
// many reports of denied or refused packets the caller has discarded since its last call.
func (l *Loop) CountLosses(meters []openflow.MeterCount, missed uint64) {
	l.observer.Metered(meters)
	l.observer.Missed(missed)
}

// Connections returns what the agent has recorded. A query that watches makes the switch report allowed connections.
func (l *Loop) Connections(q seen.Query) seen.Page { return l.observer.Answer(q) }

// Observed reports whether the agent wants the switch to report allowed connections.
func (l *Loop) Observed() bool { return l.observer.Observed() }
