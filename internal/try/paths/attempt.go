package paths

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/netpol"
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

// arrival returns the destination that a simulated connection reached. The argument b is the result of one path that
// the connection can take. If a policy dropped the packet, arrival returns the destination that the packet had at that
// moment.
func (c *Dialler) arrival(b sim.Branch, protocol corev1.Protocol) model.Destination {
	if b.Denied != nil {
		return c.Cluster.DestinationAt(b.Denied.To, protocol)
	}
	return c.Cluster.DestinationAt(b.At, protocol)
}

// Record adds the result of the simulated connection a to the outcome o. It first corrects the result if a real cluster
// would give a different one. That happens if the result depends on addresses that the simulation invented, or on the
// nodes that the simulated scheduler chose for the Pods.
func (c *Dialler) Record(o *facts.Outcome, a attempt) {
	doubt := c.retryFromOtherNode(&a)
	if a.to.Addr.IsValid() && c.Plan != nil && len(c.Cluster.Enforced)+len(c.Cluster.ForeignPolicies) > 0 {
		doubt = cmp.Or(doubt, c.reconcile(&a))
	}
	c.tally(o, a.from, a.to, judge.Decision{Blocked: a.cause, Doubt: doubt}, a.probe, a.Verdict)
}

// Compute evaluates the policies for the connection k and adds the result to the outcome o, without sending a packet.
func (c *Dialler) Compute(o *facts.Outcome, k judge.Link) {
	c.tally(o, k.Client, k.To, c.Judge.Decide(k, c.Cluster.Real), lang.Probe{}, "")
}

// tally adds the result of one connection to the outcome o. The connection goes from the Pod from, which may be nil, to
// the destination to. The argument probe is the scenario step that repeats the connection, and the argument got is the
// simulator's verdict. Both are empty if the result was computed from the policies.
//
// The destination port is listed in o.Open if the connection works or may work, and otherwise in o.Shut. If the server
// Pod represents several real Pods, the connection counts once for each real Pod. A Pod's successful connection to
// itself counts once, and sets o.Itself instead of listing the port.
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

// observedLink returns the simulated connection a in the form that is needed to evaluate policies. The source address
// in the result is the one that the simulated policies saw, which may be a masqueraded address.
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

// reconcile compares the result of the simulated connection a with the verdict that is computed from the policies. It
// returns a reason why the verdict is uncertain, or nil.
//
// The simulation invents addresses for Pods and nodes. If such an address decided the result, reconcile overwrites the
// result in attempt a with the verdict for the real addresses.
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

// reconcileComputed overwrites the policy verdict in attempt a with the computed verdict in the argument real. It is
// used when a Cilium or Calico policy applies to the connection, because the simulated switches do not enforce such
// policies. It returns a reason why the verdict is uncertain, or nil.
//
// Link k is the same connection as policies see it. The caller must have computed the verdict from k, with the
// addresses of the real cluster.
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

// switchesMayDiffer reports whether the simulated switches and the computed policies may disagree about the connection
// k without that being a bug in Towtank. For example, the client may be masqueraded, or a node may have refused
// NetworkPolicies that are too large. The caller then trusts the switches.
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

// kubeProxyDoubt returns a reason why the verdict for a client outside the cluster may differ under kube-proxy, or nil.
// Towtank lets policies see the client's own address, whereas kube-proxy replaces that address with a node's address.
//
// Attempt a is the simulated connection to a Service, and Link k is the same connection as policies see it.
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

// retryFromOtherNode repeats the connection a from another node if the connection succeeded only by chance. That is the
// case if the client is a hostNetwork Pod, and the simulated scheduler put it on the server's node although no manifest
// requires that. Policies never keep a node from reaching its own Pods.
//
// If policies block or may block the repeated connection, retryFromOtherNode overwrites attempt a with the repeated
// connection. If either Pod then has podAffinity, which might really put both Pods on one node, the result explains
// that uncertainty. In all other cases the result is nil.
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

// fromAnotherNode simulates a connection to the destination Pod from a node on which that Pod does not run. It reports
// false if there is no such node.
func (c *Dialler) fromAnotherNode(d model.Destination) (a attempt, ok bool) {
	i := slices.IndexFunc(c.Nodes, func(n *sim.Node) bool { return n.Name() != d.Pod.Node })
	if i < 0 {
		return a, false
	}
	from := lang.Address{Kind: lang.AddrNode, Node: Ref(c.Nodes[i])}
	return c.dialPod(sim.Flow{From: c.World.NodeSource(c.Nodes[i])}, from, d), true
}

// policyDropCause returns a description of the policy that dropped the simulated connection b. It returns nil if no
// policy dropped the connection. It also returns nil if the drop is not confirmed by package netpol, which evaluates
// policies independently of the switches.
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

// Doubt returns the reason why a real cluster may give the flow f a different verdict than the running simulation does.
// It returns "" if there is no such reason. The simulation must have been built from the plan p.
func Doubt(live *runner.Live, p *plan.Plan, f sim.Flow) string {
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
