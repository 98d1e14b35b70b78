package agent

// About returns the Kubernetes objects for which the agent currently configures the named unit. A unit is a piece of
// the agent's work, such as one Pod sandbox. About covers only units whose names do not identify their objects. The
// entries have these forms:
//   - pod/NAMESPACE/NAME for a Pod sandbox or a Pod's Egress
//   - egress/NAME for an Egress IP or a Pod's Egress
//   - service/NAMESPACE/NAME for a Service's address from an ExternalIPPool
//   - KIND/KEY, with the kind in lower case, for the policy that a rule belongs to
func (l *Loop) About(unit string) []string {
	if q := l.queueOf(unit); q != nil {
		return q.concern.About(unit)
	}
	return nil
}
