package agent

import (
	"towtank/agent/policies/domains"
	"towtank/agent/policies/rule"
)

// DeniedEarly reports whether the denied packet d is a false alarm in the policies' audit mode. That is so if a domain
// name rule allows the packet, but the packet arrived before the flows for the DNS reply were installed. In enforce
// mode, the agent delays such a packet instead, and DeniedEarly returns false.
func (l *Loop) DeniedEarly(d rule.Drop) bool {
	return l.env.Judge != nil && l.env.Judge.IsPrematureDenial(d)
}

// DomainCounts returns the counters behind the metrics for network policy rules with domain names.
func (l *Loop) DomainCounts() domains.Counts { return l.domains.Counts() }
