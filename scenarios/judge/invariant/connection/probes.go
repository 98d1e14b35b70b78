package connection

import (
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/packet"
)

// Probed checks that the connection o, which the scenario has sent, had the result that the reference model expects.
// Call it only if nothing has happened since the cluster last settled. Otherwise call ProbedTooEarly.
func (c *Checker) Probed(o trials.Observation) {
	f := o.Flow
	rule, judge := c.ruleFor(o)
	switch {
	case rule == nil:
	case !c.fitsMTU(f):
		c.judge.Record(rule, invariant.NotJudged(tooLarge))
	case f.From.Node != nil && !c.cluster.Settled(f.From.Node):
		c.judge.Record(rule, invariant.NotJudged(invariant.Unsettled))
		c.judgeTunnelHops(c.attempt(o))
	default:
		c.judge.Record(rule, judge(c.trials.Retry(rule, o)))
	}
}

// ProbedTooEarly replaces Probed if something has happened since the cluster last settled. It records the scenario's
// connection as not judged. It still checks that the client has kept its Service endpoint, where that is required.
func (c *Checker) ProbedTooEarly(o trials.Observation) {
	rule, _ := c.ruleFor(o)
	if rule != nil {
		c.judge.Record(rule, invariant.NotJudged(invariant.Unsettled))
	}
	if rule == serviceRule {
		c.judge.Record(stickyRule, c.judgeEarlyExchange(o))
	}
}

// ruleFor returns the rule that covers the destination of the observed connection o, and a function that checks an
// observation against that rule. Both are nil if no rule covers the connection.
func (c *Checker) ruleFor(o trials.Observation) (*invariant.Rule, func(trials.Observation) invariant.Verdict) {
	f := o.Flow
	if t, ok := c.targetOf(f); ok && !isPing(f) && c.canDial(f.From, t) {
		return serviceRule, func(o trials.Observation) invariant.Verdict { return c.judgeServiceProbe(t, o) }
	}
	if x := c.cluster.ExternalAt(f.To); x != nil && f.From.Pod != "" {
		return egressRule, func(o trials.Observation) invariant.Verdict { return c.judgeEgressProbe(x, o) }
	}
	if to := c.secondaryAt(f.To); to != nil {
		return segmentRule, func(o trials.Observation) invariant.Verdict { return c.judgeSecondaryProbe(to, o) }
	}
	if pod, at := c.hostPortOf(f); pod != nil {
		return podRule, func(o trials.Observation) invariant.Verdict { return c.judgeHostPortProbe(pod, at, o) }
	}
	if pod := c.cluster.SourceAt(f.To); pod != nil && f.From.Node != nil {
		return podRule, func(o trials.Observation) invariant.Verdict { return c.judgePod(podCheck, pod, o, "") }
	}
	return nil, nil
}

// judgeEgressProbe checks the observed connection o from a Pod to the external host x.
func (c *Checker) judgeEgressProbe(x *sim.External, o trials.Observation) invariant.Verdict {
	f := o.Flow
	if !x.Netns().Listens(netip.AddrPortFrom(f.To, f.Port), f.Proto) {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	a := c.attempt(o)
	if f.SPort != 0 { // Arrived has already checked the probes without a fixed source port
		c.checkSource(a)
	}
	return c.judgeDelivery(a)
}

func isPing(f sim.Flow) bool { return f.Proto == packet.ProtoICMP || f.Proto == packet.ProtoICMPv6 }

// fitsMTU reports whether the packet of flow f fits the Pod MTU or can be fragmented.
func (c *Checker) fitsMTU(f sim.Flow) bool {
	// A datagram without DF is fragmented by its sender, and in IPv4 again by the node at which it enters the cluster.
	mayFragment := !f.DF && f.Proto == packet.ProtoUDP && (f.From.Node != nil || f.To.Is4())
	return f.Size <= podMTU(c.world) || mayFragment
}

// podMTU returns the MTU of Pods: the smallest uplink MTU, minus the overhead of the tunnel and of WireGuard where they
// are used. The tunnel's headers are Ethernet (14 bytes), tunnel (8), UDP (8), and IPv4 (20) or IPv6 (40).
func podMTU(w *sim.World) int {
	longest := w.Nodes()[0].UplinkMTU()
	for _, n := range w.Nodes() {
		longest = min(longest, n.UplinkMTU())
	}
	options := w.Options()
	tunnelled := options.TrafficMode != config.NoEncap
	if tunnelled && options.V6 {
		longest -= 70
	} else if tunnelled {
		longest -= 50
	}
	if slices.ContainsFunc(w.Nodes(), (*sim.Node).HasEncrypted) {
		// WireGuard takes 60 bytes. Over IPv6 it takes 80, and pads to a multiple of 16.
		longest -= 60
		if !w.Options().V4 {
			longest -= 32
		}
	}
	return longest
}

// targetOf returns the Service address and port that the flow f dials. ok is true if the flow goes to an address of a
// Service, to a NodePort, or into the Service CIDR.
func (c *Checker) targetOf(f sim.Flow) (t trials.Target, ok bool) {
	at := netip.AddrPortFrom(f.To, f.Port)
	for _, x := range c.trials.Targets() {
		if x.At.Addr() != f.To || (x.Node != "" && (x.At != at || x.Proto != f.Proto)) {
			continue // a node's address counts only for its NodePorts
		}
		served := x.At == at && x.Proto == f.Proto
		t = trials.Target{At: at, Proto: f.Proto, Node: x.Node, Inner: x.Inner, Each: x.Each && served}
		ok = true
		if served {
			break
		}
	}
	if !ok && invariant.InPrefixes(c.cluster.Options.ServiceCIDRs, f.To) {
		return trials.Target{At: at, Proto: f.Proto, Inner: true}, true
	}
	return t, ok
}

// judgeServiceProbe checks the observed connection o to the Service target t. It also applies the rules that need
// earlier or further connections.
func (c *Checker) judgeServiceProbe(t trials.Target, o trials.Observation) invariant.Verdict {
	p, d, why := c.expectObserved(t, o)
	if why != "" {
		return invariant.NotJudged(why)
	}
	if c.serviceAttempt(&p, d, o).reachedEndpoint() {
		c.noteChoice(&p, d)
		c.checkEndpointSets() // before d also allows a former endpoint
	}
	c.allowFormerEndpoint(&p, d, o)
	a := c.serviceAttempt(&p, d, o)
	verdict := c.judgeDial(serviceCheck, a, "")
	c.judge.Record(stickyRule, c.judgeExchange(&p, a))
	c.judge.Record(directRule, c.judgeDSRSource(&p, a))
	c.judge.Record(errorRule, c.judgeICMPError(&p, a))
	if d.Answer.Sticky {
		c.judge.Record(stickyRule, c.judgeParallelAffinity(t, a))
	}
	return verdict
}

// expectObserved is like expect, but for the connection o that the scenario has already sent to the target t.
func (c *Checker) expectObserved(t trials.Target, o trials.Observation) (plan, *Dial, invariant.Reason) {
	p, d, why := c.expect(o.Flow.From, t, o.Flow.Next)
	if why != "" {
		return p, d, why
	}
	return c.followRequest(p, d, o)
}
