package agent

import "towtank/agent/observe/flowrecord"

// Connections returns the records of network connections that match the query q. If q.Watch is set, the switch also
// starts or continues to report allowed connections to the agent.
func (l *Loop) Connections(q flowrecord.Query) flowrecord.Page { return l.observer.Answer(q) }

// Observed reports whether the agent currently wants the switch to report allowed connections, and not only denied
// ones.
func (l *Loop) Observed() bool { return l.observer.Observed() }
