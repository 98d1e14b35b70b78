package agent

import "towtank/agent/internal/concern"

// About returns the Kubernetes objects for which a unit is there as things are now, where its name alone
// does not say it: pod/NAMESPACE/NAME of a sandbox, egress/NAME of an Egress IP and of a Pod's Egress,
// service/NAMESPACE/NAME of an address that a Service has from a pool.
func (l *Loop) About(unit string) []string {
	if q := l.queueOf(unit); q != nil {
		return concern.About(q.concern, unit)
	}
	return nil
}
