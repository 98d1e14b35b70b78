package reach

import (
	"fmt"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/util/intstr"

	"towtank/sim/kube"
)

// notLocal is the cause where the policy Local leaves a node without an endpoint.
func (sp *servicePort) notLocal(node string, outside bool) *cause {
	policy := "internalTrafficPolicy"
	if outside {
		policy = "externalTrafficPolicy"
	}
	return &cause{verdict: Unreached, key: sp.id + policy, subject: node, text: func() string {
		return fmt.Sprintf("%s has %s: Local, and %s has no endpoint of its own; the endpoints are on %s", sp.id,
			policy,
			node, some(slices.Sorted(maps.Keys(sp.on))))
	}}
}

// neverReady is the cause where all endpoints are ready only because the simulation has no probes and gates; else nil.
func (c *cluster) neverReady(sp *servicePort) (why *cause) {
	if c.Plan == nil || sp.Spec.PublishNotReadyAddresses || len(sp.pods) < len(sp.at) {
		return nil
	}
	for _, p := range sp.pods {
		switch wrong := c.Plan.NeverReady[p.object()]; {
		case wrong == "" && len(p.Spec.ReadinessGates) == 0:
			return nil
		case wrong == "":
			why = because(Unknown, "the Pods of %s are endpoints only after their readinessGates are set (%s)",
				p.of.id, p.Spec.ReadinessGates[0].ConditionType)
		case why == nil:
			why = because(Unreached, "the Pods of %s never get ready: %s", p.of.id, wrong)
		}
	}
	return why
}

// headlessPorts warns of a port of a headless Service that none of its Pods has. Clients dial Pods at any port, so
// nothing need fail.
func (c *cluster) headlessPorts(svc *service) {
	has := map[kube.PodPort]bool{}
	for _, s := range svc.slices {
		for i := range s.Endpoints {
			if p := c.podOf(&s.Endpoints[i]); p != nil {
				for _, q := range kube.ServedPorts(p.Pod) {
					has[kube.PodPort{Name: q.Name, Protocol: q.Protocol}] = true
					has[kube.PodPort{Port: q.Port, Protocol: q.Protocol}] = true
				}
			}
		}
	}
	for i, port := range svc.Spec.Ports {
		want := kube.PodPort{Name: port.TargetPort.StrVal, Protocol: port.Protocol}
		if port.TargetPort.Type == intstr.Int {
			want.Port = uint16(port.TargetPort.IntVal)
		}
		if len(svc.Spec.Selector) > 0 && !has[want] {
			c.warn(svc.id, fmt.Sprintf("spec.ports[%d]", i), "%s: spec.ports[%d] leads to port %s/%s, which none of "+
				"its Pods declares", svc.id, i, &port.TargetPort, port.Protocol)
			return
		}
	}
}

// byLuck returns the clients for which it is mere luck whether their node has an endpoint of a Service port, and the
// doubt that follows under the policy Local.
func (c *cluster) byLuck(sp *servicePort) (clients set, doubt *cause) {
	if c.Plan == nil || len(sp.pods) == 0 || len(c.open) < 2 {
		return nil, nil
	}
	is := func(how placement) bool {
		return slices.ContainsFunc(sp.pods, func(p *pod) bool { return p.placement == how })
	}
	if is(attracted) || !is(floating) && !slices.ContainsFunc(c.open, func(n string) bool { return !sp.on[n] }) {
		return nil, nil
	}
	for _, p := range c.senders {
		if p.placement == floating || p.placement == placed && is(floating) {
			clients.add(p.index)
		}
	}
	var endpoints set
	for _, p := range sp.pods {
		endpoints.add(p.index)
	}
	return clients.without(endpoints), because(Unknown, "%s has internalTrafficPolicy: Local, so it answers only on "+
		"nodes that have one of its Pods. Nothing in the input puts the client on such a node", sp.id)
}
