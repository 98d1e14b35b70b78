package connection

import (
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/netpol"
)

// Predict returns every result that the reference model allows for a new connection f, or nil if the model cannot list
// them. The cluster must have settled, and have no fault. A result has a verdict and, if the request arrives, the
// server and its address. Its Source is invalid if the model does not know it.
func (c *Checker) Predict(f sim.Flow) []sim.Result {
	if !c.fitsMTU(f) || (f.From.Pod != "" && !c.cluster.Intact(f.From)) {
		return nil
	}
	var policies *netpol.State
	way := policy.PathOf(f)
	if c.policies.InUse() {
		policies = netpol.Read(c.world.Kube)
		if len(policies.Domains(way.Client)) > 0 {
			return nil // the result depends on earlier answers of DNS
		}
	}
	if t, ok := c.targetOf(f); ok {
		return c.predictService(f, t, policies)
	}
	if x := c.cluster.ExternalAt(f.To); x != nil && f.From.Pod != "" {
		return c.predictDelivery(policies, way, f, way.Dialled, x.Name(), c.egressSources(f))
	}
	pod := c.cluster.SourceAt(f.To)
	if pod == nil || f.From.Node == nil || !c.cluster.Intact(pod) {
		return nil
	}
	var source netip.Addr
	if f.From.Pod != "" {
		source = way.Client.Addr
	}
	return c.predictDelivery(policies, way, f, way.Dialled, pod.Pod, []netip.Addr{source})
}

// predictService returns the results that the reference model allows for a connection to the Service target t. It can
// predict them only if the endpoints are Pods.
func (c *Checker) predictService(f sim.Flow, t trials.Target, policies *netpol.State) (results []sim.Result) {
	if isPing(f) || !c.canDial(f.From, t) {
		return nil
	}
	p, d, why := c.expect(f.From, t, f.Next)
	if why != "" || d.Answer.Nested || d.alternative != nil {
		return nil
	}
	way := c.serviceAttempt(&p, d, trials.Observation{Flow: f}).way
	for _, verdict := range d.Answer.Verdicts {
		if sim.Verdict(verdict) != sim.OK {
			results = append(results, sim.Result{Verdict: sim.Verdict(verdict)})
		}
	}
	v6 := f.To.Is6()
	candidates := []netip.Addr{p.client.Addr, p.decider.Gateway(v6), p.decider.Transport(v6)}
	candidates = append(candidates, p.decider.InternalIPs()...)
	for _, endpoint := range d.Answer.Backends {
		pod := c.cluster.SourceAt(endpoint.Addr())
		if pod == nil || !c.cluster.Intact(pod) {
			return nil
		}
		sources := slices.DeleteFunc(slices.Clone(candidates), func(source netip.Addr) bool {
			return source.Is6() != v6 || !d.View.SourceAt(d.Client, endpoint, source, d.Answer.Local)
		})
		if endpoint.Addr() == p.client.Addr {
			sources = []netip.Addr{{}} // a Pod may see any address but its own
		}
		some := c.predictDelivery(policies, way, f, endpoint, pod.Pod, sources)
		if some == nil {
			return nil
		}
		results = append(results, some...)
		if d.KeepsDestination {
			for _, r := range some {
				r.To = f.To
				results = append(results, r)
			}
		}
	}
	return results
}

// egressSources returns the source addresses with which the Pod's connection f may reach an external host. It returns
// nil if an Egress selects the Pod but is not fully in effect, because the cause of that may be a bug of the agent.
func (c *Checker) egressSources(f sim.Flow) []netip.Addr {
	view := c.cluster.View(f.From.Node)
	l := view.LeavesFor(f.From.Pod, f.To)
	isUnheld := func(ip netip.Addr) bool { return len(c.world.Holders(ip)) != 1 }
	var egresses []*v1beta1.Egress
	for _, e := range view.Egresses { //determinism:ignore only the number counts
		if view.Picks(e, f.From.Pod) {
			egresses = append(egresses, e)
		}
	}
	switch {
	case len(egresses) == 0 && l.Egress == "" && !l.Awaited:
		return plainSources(f)
	case len(egresses) != 1 || egresses[0].Spec.Bandwidth != nil:
		return nil
	case l.Plain || l.Awaited || slices.ContainsFunc(l.IPs, isUnheld):
		return nil
	}
	return l.IPs
}

// predictDelivery returns the results of the flow f if it takes the given way to the named server, at the address "at".
// sources are the addresses that the server may see; without any, there is no prediction. policies is nil if none
// apply.
func (c *Checker) predictDelivery(policies *netpol.State, way netpol.Path, f sim.Flow, at netip.AddrPort, server string,
	sources []netip.Addr,
) (results []sim.Result) {
	if len(sources) == 0 {
		return nil
	}
	if policies != nil {
		way = policies.To(way, at)
		if policies.Denials(way) != nil {
			results = append(results, sim.Result{Verdict: sim.Drop})
		}
		if policies.Forbids(way) != nil {
			return results
		}
	}
	if !isPing(f) && !c.cluster.Listens(at, f.Proto) {
		return append(results, sim.Result{Verdict: sim.Reject})
	}
	for _, source := range sources {
		results = append(results,
			sim.Result{Verdict: sim.OK, Arrived: true, Backend: server, To: at.Addr(), Port: at.Port(), Source: source})
	}
	return results
}
