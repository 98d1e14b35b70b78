package agent

import (
	"towtank/agent/internal/domains"
	"towtank/agent/internal/rule"
)

// DeniedEarly reports whether the mode is audit, and a packet was reported only because it was faster than the flows
// for an answer of DNS. With enforce, such a packet is held instead.
func (l *Loop) DeniedEarly(d rule.Drop) bool { return l.state.Judge != nil && l.state.Judge.Early(d) }

// DomainCounts returns what the metrics show about domain names.
func (l *Loop) DomainCounts() domains.Counts { return l.domains.Counts() }
