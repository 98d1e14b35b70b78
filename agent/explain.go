package agent

import (
	"towtank/agent/internal/rule"
)

// ExplainDrop returns the reason why network policies denied the connection d, which the switch has reported. It
// returns false if the agent neither enforces nor audits policies.
func (l *Loop) ExplainDrop(d rule.Drop) (rule.Reason, bool) {
	if l.state.Judge == nil {
		return rule.Reason{}, false
	}
	return l.state.Judge.Explain(d), true
}
