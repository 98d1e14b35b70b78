package agent

import "towtank/agent/internal/concern"

// About returns the Kubernetes objects that currently own the named unit, if the unit's name does not identify them.
// The result is pod/NAMESPACE/NAME for a Pod sandbox, egress/NAME for an Egress IP or a Pod's Egress, and
// service/NAMESPACE/NAME for a Service's address from a pool.
func (l *Loop) About(unit string) []string {
	if q := l.queueOf(unit); q != nil {
		return concern.About(q.concern, unit)
	}
	return nil
}
