package agent

import (
	"towtank/agent/policies/rule"
)

// ExplainDrop returns the reason why network policies denied a packet. The parameter d is the switch's report of that
// packet. The second result is false if the agent neither enforces nor audits policies.
func (l *Loop) ExplainDrop(d rule.Drop) (rule.Reason, bool) {
	if l.state.Judge == nil {
		return rule.Reason{}, false
	}
	return l.state.Judge.Explain(d), true
}
