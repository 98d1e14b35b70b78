package paths

import (
	"slices"

	"towtank/internal/app/try/bitset"
	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/model"
)

// neverReady returns a cause if all endpoints of sp are ready only because the simulation ignores readiness probes and
// readiness gates. Otherwise it returns nil.
func (c *Dialler) neverReady(sp *facts.ServicePort) (why *facts.Cause) {
	if c.Plan == nil || sp.Spec.PublishNotReadyAddresses || len(sp.Pods) < len(sp.At) {
		return nil
	}
	for _, p := range sp.Pods {
		switch wrong := p.Input.NeverReady; {
		case wrong == "" && len(p.Spec.ReadinessGates) == 0:
			return nil
		case wrong == "":
			why = facts.Because(facts.Unknown,
				"the Pods of %s are endpoints only after their readinessGates are set (%s)",
				p.Of.ID, p.Spec.ReadinessGates[0].ConditionType)
		case why == nil:
			why = facts.Because(facts.Unreached, "the Pods of %s never get ready: %s", p.Of.ID, wrong)
		}
	}
	return why
}

// placementDoubt handles internalTrafficPolicy Local. It returns the client Pods for which it depends on the scheduler
// whether their node has an endpoint of sp, and the doubt to report for them.
func (c *Dialler) placementDoubt(sp *facts.ServicePort) (clients bitset.Set, doubt *facts.Cause) {
	if c.Plan == nil || len(sp.Pods) == 0 || len(c.Cluster.SchedulableNodes) < 2 {
		return nil, nil
	}
	is := func(how model.Placement) bool {
		return slices.ContainsFunc(sp.Pods, func(p *model.Pod) bool { return p.Placement == how })
	}
	if is(model.HasPodAffinity) || (!is(model.Unconstrained) &&
		!slices.ContainsFunc(c.Cluster.SchedulableNodes, func(n string) bool { return !sp.On[n] })) {
		return nil, nil
	}
	for _, p := range c.Cluster.Senders {
		if p.Placement == model.Unconstrained || (p.Placement == model.Placed && is(model.Unconstrained)) {
			clients.Add(p.Index)
		}
	}
	var endpoints bitset.Set
	for _, p := range sp.Pods {
		endpoints.Add(p.Index)
	}
	return clients.Without(endpoints),
		facts.Because(facts.Unknown, "%s has internalTrafficPolicy: Local, so it answers only on "+
			"nodes that have one of its Pods. Nothing in the input puts the client on such a node", sp.ID)
}
