package paths

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
)

// fromCiliumProxy computes the outcome for an outside client that reaches the endpoints of Service port sp through
// Cilium's ingress proxy. It returns nil unless Cilium serves the given route.
//
// The proxy is not a Pod. It is the Cilium endpoint reserved:ingress, which has no other label and no namespace.
// Cluster-wide policies may select that endpoint.
func (c *Dialler) fromCiliumProxy(route plan.Route, sp *facts.ServicePort) *facts.Outcome {
	isOther := func(class string) bool { return !slices.Contains(wordsOf(class), "cilium") }
	if route.Classes == nil || slices.ContainsFunc(route.Classes, isOther) {
		return nil
	}
	proxy := &model.Pod{View: &policy.Pod{}}
	for _, p := range c.Cluster.Enforced {
		if p.Computed && c.Plan.RunsCilium && p.Subject.Namespace == "" && p.Subject.Matches(proxy.View) {
			proxy.View.Add(p)
		}
	}
	see := func(e model.End) policy.Endpoint {
		if e.Pod == proxy {
			return policy.Endpoint{IsProxy: true}
		}
		return c.Cluster.Real(e)
	}
	entry := c.toCiliumProxy(proxy, route.Ports)
	var outcomes []*facts.Outcome
	for _, d := range sp.Destinations() {
		exit := c.Judge.Decide(judge.Link{Client: proxy, From: model.End{Pod: proxy}, To: d}, see)
		if exit.Doubt != nil {
			exit.Blocked = nil
		}
		outcomes = append(outcomes, facts.Only(cmp.Or(entry.Blocked, exit.Blocked, entry.Doubt, exit.Doubt)))
	}
	return facts.Merge(outcomes)
}

// toCiliumProxy returns the policy verdict for a client outside the cluster that connects to Cilium's ingress proxy.
// The argument proxy is an invented Pod with the policies that select the proxy. It is enough that one of the given TCP
// ports is open. If ports is nil, ports 80 and 443 are checked.
func (c *Dialler) toCiliumProxy(proxy *model.Pod, ports []uint16) (out judge.Decision) {
	if ports == nil {
		ports = []uint16{80, 443}
	}
	anybody := func(model.End) policy.Endpoint {
		return policy.Endpoint{Address: policy.Exactly(model.DocumentationAddrs[0]), KeepsAddress: true}
	}
	for _, port := range ports {
		to := model.Destination{End: model.End{Pod: proxy}, Port: port, Protocol: corev1.ProtocolTCP}
		out = c.Judge.Decide(judge.Link{To: to}, anybody)
		switch {
		case out.Blocked == nil:
			return out
		case judge.AdmitsByAddress(to):
			return judge.Decision{Doubt: c.Judge.CachedDoubt("Cilium's proxy for routes admits only some networks")}
		}
	}
	return out
}
