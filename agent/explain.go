package agent

import (
	"towtank/agent/policies/rule"
)

// ExplainDrop returns the reason why network policies denied a packet. The parameter d is the switch's report of that
// packet. The second result is false if the agent neither enforces nor audits policies.
func (l *Loop) ExplainDrop(d rule.Drop) (rule.Reason, bool) {
	if l.env.Judge == nil {
		return rule.Reason{}, false
	}
	return l.env.Judge.Explain(d), true
}
