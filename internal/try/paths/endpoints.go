package paths

import (
	"slices"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
)

// neverReady returns a cause if Service port sp may have no ready endpoint in a real cluster. That is the case if every
// endpoint Pod has a readiness probe that cannot succeed, or has readiness gates; the simulation ignores both.
// neverReady returns nil in all other cases, and for a Service with publishNotReadyAddresses.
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

// placementDoubt examines a Service port with internalTrafficPolicy Local. It returns the client Pods whose verdict is
// uncertain, because the scheduler decides whether their node has an endpoint. The second result is the explanation to
// report for those Pods.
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
