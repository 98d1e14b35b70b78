package agent

import "towtank/agent/policies/domains"

// DomainCounts returns the counters behind the metrics for network policy rules with domain names.
func (l *Loop) DomainCounts() domains.Counts { return l.domains.Counts() }
