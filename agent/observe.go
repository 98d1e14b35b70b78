package agent

import "towtank/internal/plugin/seen"

// Connections returns what the agent has recorded. A query that watches makes the switch report allowed connections.
func (l *Loop) Connections(q seen.Query) seen.Page { return l.observer.Answer(q) }

// Observed reports whether the agent wants the switch to report allowed connections.
func (l *Loop) Observed() bool { return l.observer.Observed() }
