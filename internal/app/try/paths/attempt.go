package paths

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/judge"
	"towtank/internal/app/try/lists"
	"towtank/internal/app/try/model"
	"towtank/internal/app/try/plan"
	"towtank/internal/app/try/policy"
	"towtank/internal/sim/netpol"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// attempt is one simulated connection and its result.
type attempt struct {
	from *model.Pod // nil if the client is not a Pod
	flow sim.Flow
	sim.Branch
	// to is the destination at which the connection arrived. Its address is invalid if it arrived nowhere.
	to model.Destination
	// source is the real outside address that the source of flow represents, if that is a different address.
	source netip.Addr
	// probe repeats the connection in a scenario.
	probe lang.Probe
	// cause is nil if the connection succeeded. causeIfAllowed is why it would fail even if no policy dropped it.
	cause, causeIfAllowed *facts.Cause
	// onNode is set if the connection is meant to stay on the client's node.
	onNode bool
	// proxyNode is the node through which an outside client enters a Service with externalTrafficPolicy Cluster.
	proxyNode string
}

// arrival returns the destination that b reached, or the destination that it had when a policy dropped it.
func (c *Dialler) arrival(b sim.Branch, protocol corev1.Protocol) model.Destination {
	if b.Denied != nil {
		return c.Cluster.DestinationAt(b.Denied.To, protocol)
	}
	return c.Cluster.DestinationAt(b.At, protocol)
}

// Record adds the simulated connection a to o. It first corrects results that depend on made-up addresses or on where
// the simulated scheduler has placed Pods.
func (c *Dialler) Record(o *facts.Outcome, a attempt) {
	doubt := c.retryFromOtherNode(&a)
	if a.to.Addr.IsValid() && c.Plan != nil && len(c.Cluster.Enforced)+len(c.Cluster.ForeignPolicies) > 0 {
		doubt = cmp.Or(doubt, c.reconcile(&a))
	}
	c.tally(o, a.from, a.to, judge.Decision{Blocked: a.cause, Doubt: doubt}, a.probe, a.Verdict)
}

// Compute evaluates the policies for k and adds the result to o, without sending a packet.
func (c *Dialler) Compute(o *facts.Outcome, k judge.Link) {
	c.tally(o, k.Client, k.To, c.Judge.Decide(k, c.Cluster.Real), lang.Probe{}, "")
}

// tally counts one connection in o, weighted by the number of Pods that the server represents, and records its port as
// open or closed.
func (c *Dialler) tally(o *facts.Outcome, from *model.Pod, to model.Destination, result judge.Decision,
	probe lang.Probe, got sim.Verdict) {
	why := result.Blocked
	server := to.Pod
	if server != nil && server.Network.HostNetwork {
		server = nil
	}
	passed := o.Passed
	weight := 1
	if server != nil && server != from {
		weight = server.Weight
	}
	o.Count(why, probe, got, weight)
	if result.Doubt != nil {
		o.Doubts = lists.Union(o.Doubts, result.Doubt)
	} else if why != nil && why.Verdict == facts.Blocked {
		o.Certain = true
	}
	at := facts.ReachedPort{Port: to.Port, V6: to.Addr.Is6()}
	if server != nil {
		at.Workload, at.Server = server.Of.Name, c.statefulPodName(server)
	}
	switch {
	case server != nil && server == from && why == nil:
		o.Passed = passed
		o.Itself = true
	case !to.Addr.IsValid():
	case why == nil || why.Verdict == facts.Unknown:
		o.Open = lists.Union(o.Open, at)
	default:
		o.Shut = lists.Union(o.Shut, at)
	}
}

// observedLink converts an attempt into a Link, with the source address that the policies in the simulation saw.
func (c *Dialler) observedLink(a *attempt) judge.Link {
	f, family := a.flow, policy.Family(a.to.Addr)
	own := cmp.Or(f.Bind, f.From.Addr(f.To.Is6()))
	seen := a.Source
	if a.Denied != nil {
		seen = a.Denied.From
	}
	k := judge.Link{Client: a.from, To: a.to}
	switch {
	case f.From.Ext != nil:
		// A node checks its own Pods' policies before it masquerades a client.
		if !seen.IsValid() || (a.Denied == nil && a.to.Pod != nil && a.proxyNode == a.to.Pod.Node) {
			seen = own
		}
		k.From.Addr = seen
		if seen == own {
			k.From.StandsFor = a.source
		}
	case a.from == nil || a.from.Network.HostNetwork:
		k.From.Addr = cmp.Or(seen, c.Cluster.Gateway(f.From.Node.Name(), family))
		k.Local = a.to.Pod != nil && a.to.Pod.Node == f.From.Node.Name()
	default:
		k.From.Addr = cmp.Or(seen, own)
		k.From.Pod = c.Cluster.PodAt[k.From.Addr]
		if c.dns != nil {
			k.Names = c.dns.received.Sure(own, a.to.Addr).Sure
		}
	}
	return k
}

// reconcile compares the result of the simulated switches for an attempt with the computed verdict. If a made-up
// address decided the result, it overwrites that result with the verdict for the real addresses. It returns a doubt
// about the verdict, or nil.
func (c *Dialler) reconcile(a *attempt) *facts.Cause {
	k := c.observedLink(a)
	real := c.Judge.Decide(k, c.Cluster.Real)
	if k.Client.IsComputed(policy.Egress) || k.To.Pod.IsComputed(policy.Ingress) {
		return c.reconcileComputed(a, k, real)
	}
	simulated := real
	if c.Cluster.NamesAddresses {
		simulated = c.Judge.Decide(k, c.Cluster.Simulated)
	}
	if c.Plan.SwitchesIgnorePolicies && simulated.Blocked != nil { // as the switches would
		a.causeIfAllowed = a.cause
		a.cause = simulated.Blocked
		a.Verdict = sim.Drop
	}
	dropped := a.cause != nil && a.cause.Verdict == facts.Blocked
	isTie := simulated.Doubt != nil && simulated.Doubt.Of == nil && simulated.Doubt.Policies == nil
	switch denied := simulated.Blocked != nil; {
	case (dropped || a.cause == nil) && dropped != denied && !isTie:
		if !c.switchesMayDiffer(k) {
			c.Facts.Disagreements = lists.Union(c.Facts.Disagreements,
				fmt.Sprintf("%s -> %s", a.probe.From, a.probe.To))
			return c.Judge.CachedDoubt("The simulated switch and the computed policies disagree. " +
				"This is a bug in Towtank")
		}
	case denied != (real.Blocked != nil):
		c.overruled = true
		a.cause = cmp.Or(real.Blocked, a.causeIfAllowed)
		a.probe = lang.Probe{}
		a.Verdict = ""
	}
	if a.cause != nil && a.cause.Verdict != facts.Blocked && !a.cause.Leaves {
		return nil
	}
	if c.Cluster.NamesAddresses && !c.podsByAddress && real == (judge.Decision{}) {
		c.podsByAddress = c.Judge.IsAllowedByNetwork(k)
	}
	return cmp.Or(real.Doubt, c.kubeProxyDoubt(a, k))
}

// reconcileComputed is the part of reconcile for connections under a Cilium or Calico policy. The switches do not
// enforce those, so the computed decision real replaces their verdict.
func (c *Dialler) reconcileComputed(a *attempt, k judge.Link, real judge.Decision) *facts.Cause {
	if dropped := a.cause != nil && a.cause.Verdict == facts.Blocked; dropped {
		a.cause = a.causeIfAllowed
	}
	a.cause = cmp.Or(real.Blocked, a.cause)
	a.probe = lang.Probe{}
	a.Verdict = ""
	switch {
	case c.tracing:
		return c.Judge.CachedDoubt("A policy of Cilium or Calico applies, which no simulated switch enforces. " +
			"towtank try computes its verdict")
	case real == judge.Decision{} && c.Plan.RunsCilium && c.Judge.IsAllowedByNetwork(k):
		return c.Judge.CachedDoubt("Only an ipBlock allows this, and Cilium does not match Pods by their addresses")
	}
	return cmp.Or(real.Doubt, c.kubeProxyDoubt(a, k))
}

// switchesMayDiffer reports whether the simulated switches may legitimately disagree with the computed verdict for k.
// In that case the result of the packet is used.
func (c *Dialler) switchesMayDiffer(k judge.Link) bool {
	// A trace has looked up its name earlier, and the answers are not known here.
	if c.tracing && len(c.Cluster.ToDomains) > 0 {
		return true
	}
	// Whether a client is masqueraded before or after the policies see it depends on its path.
	isMasqueraded := k.Client == nil || k.From.Pod != k.Client
	if !c.nodesAreUniform() || isMasqueraded {
		return true
	}
	return c.Cluster.MayBeOverBudget(k.Client) || c.Cluster.MayBeOverBudget(k.To.Pod)
}

// kubeProxyDoubt returns a doubt if the verdict for an outside client depends on keeping its address: the simulated
// agent keeps it, but kube-proxy would masquerade it to a node's address. Otherwise it returns nil.
func (c *Dialler) kubeProxyDoubt(a *attempt, k judge.Link) *facts.Cause {
	if a.proxyNode == "" || c.Cluster.GatewayOf[k.From.Addr] != "" || !judge.AdmitsByAddress(k.To) {
		return nil
	}
	k.From = model.End{Addr: c.Cluster.Gateway(k.To.Pod.Node, policy.Family(k.To.Addr))}
	if asNode := c.Judge.Decide(k, c.Cluster.Real); asNode.Doubt == nil && (asNode.Blocked == nil) == (a.cause == nil) {
		return nil
	}
	return c.Judge.CachedDoubt("The Pods of %s admit clients by their addresses, "+
		"but kube-proxy hides the address of a client outside the cluster. "+
		"To keep it, set externalTrafficPolicy: Local on the Service", k.To.Pod.Of.ID)
}

// retryFromOtherNode handles a connection from a hostNetwork client that succeeded only because a node can always reach
// its own Pods, although nothing in the input puts client and server on one node. It replaces the attempt with the same
// connection from another node. It returns a doubt if podAffinity might put both on one node.
func (c *Dialler) retryFromOtherNode(a *attempt) (doubt *facts.Cause) {
	from := a.from
	server := a.to.Pod
	if from == nil || !from.Network.HostNetwork || len(server.Policies(policy.Ingress)) == 0 {
		return nil
	}
	if server.Node != from.Node || a.cause != nil || a.onNode || model.SharesNode(from, server) {
		return nil
	}
	far, ok := c.fromAnotherNode(a.to)
	if !ok || (far.cause != nil && far.cause.Verdict != facts.Blocked) ||
		c.Judge.Decide(c.observedLink(&far), c.Cluster.Real) == (judge.Decision{}) {
		return nil
	}
	far.from = from
	*a = far
	if from.Placement == model.HasPodAffinity || server.Placement == model.HasPodAffinity {
		return c.Judge.CachedDoubt("%s uses its node's network, so it reaches %s only if their podAffinity puts "+
			"both on one node",
			from.Of.ID, server.Of.ID)
	}
	return nil
}

// fromAnotherNode dials the Pod of d from a node other than its own. It reports false if there is no such node.
func (c *Dialler) fromAnotherNode(d model.Destination) (a attempt, ok bool) {
	i := slices.IndexFunc(c.Nodes, func(n *sim.Node) bool { return n.Name() != d.Pod.Node })
	if i < 0 {
		return a, false
	}
	from := lang.Address{Kind: lang.AddrNode, Node: Ref(c.Nodes[i])}
	return c.dialPod(sim.Flow{From: c.World.NodeSource(c.Nodes[i])}, from, d), true
}

// policyDropCause returns the cause if a policy dropped b and the reference model agrees. Otherwise it returns nil.
func (c *Dialler) policyDropCause(b sim.Branch) *facts.Cause {
	if b.Denied == nil || b.Verdict != sim.Drop {
		return nil
	}
	block := c.Cluster.Policies.Block(b.Denied.Direction, c.Cluster.Policies.Connection(*b.Denied))
	if block != nil && block.Isolated && b.Denied.Direction == netpol.Egress {
		return c.Judge.ByOwnPolicies
	}
	return c.Judge.BlockedBy(block)
}

// Doubt returns the reason why a real cluster may give a different verdict for the flow f than live, the simulation of
// p. It returns "" if there is no such reason.
func Doubt(live *scenarios.Live, p *plan.Plan, f sim.Flow) string {
	c := New(live, Options{Plan: p})
	o := &facts.Outcome{}
	if c.Cluster.Policies == nil && p.Foreign == nil {
		return ""
	}
	c.tracing = true
	from := c.Cluster.Pods[f.From.Pod]
	for _, b := range c.dial(f) {
		if why := c.policyDropCause(b); why != nil || b.Verdict == sim.OK {
			c.Record(o, attempt{from: from, flow: f, Branch: b, to: c.arrival(b, netpol.Protocol(f.Proto)), cause: why})
		}
	}
	switch {
	case o.Doubtful() && o.Doubts[0].Of != nil:
		return o.Doubts[0].Of(from).Text()
	case o.Doubtful():
		return o.Doubts[0].Text()
	case c.overruled:
		return "A rule names an address that the simulation has made up for a Pod or a node. " + judge.AddNodes
	}
	return ""
}
