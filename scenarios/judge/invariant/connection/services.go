package connection

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/datapath/modes"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

// servicesPerSettle is the maximum number of test connections to Services each time that the cluster has settled. The
// next round continues with the remaining pairs of client and destination.
const servicesPerSettle = 32

// plan describes a connection to a Service: its client, its target, and the decider, which is the node that chooses the
// endpoint.
type plan struct {
	trials.Target
	src     *sim.Source
	client  reference.Client
	decider *sim.Node
	next    *sim.Node // the next hop of an external client
}

func (p *plan) flow() sim.Flow {
	return sim.Flow{From: p.src, To: p.At.Addr(), Port: p.At.Port(), Proto: p.Proto, Next: p.next}
}

// canDial reports whether a connection from the client src to the Service target t is possible and can be checked. It
// returns false, for example, if the client has no address in the target's IP family, or if an external host would dial
// a ClusterIP.
func (c *Checker) canDial(src *sim.Source, t trials.Target) bool {
	proxyAll := c.cluster.Options.ProxyAll
	switch {
	case !src.Addr(t.At.Addr().Is6()).IsValid():
		return false
	case src.Ext != nil:
		return proxyAll && !t.Inner && !t.At.Addr().IsLoopback()
	case src.Pod != "":
		return !t.At.Addr().IsLoopback()
	}
	return proxyAll || src.Node.Process() == nil // otherwise e2e/kubeproxy judges it by kube-proxy's rules
}

// planOf determines which node chooses the Service endpoint for a connection from the client src to the target t. If
// that node cannot be predicted, planOf returns a non-empty Reason for skipping the connection.
//
// nextHop is the node that an external client uses as its gateway to the target, or nil. It matters only if no node has
// the target's address.
func (c *Checker) planOf(src *sim.Source, t trials.Target, nextHop *sim.Node) (plan, invariant.Reason) {
	to := t.At.Addr()
	p := plan{Target: t, src: src}
	at := t.Node
	caller := Caller{Addr: src.Addr(to.Is6()), Pod: src.Pod != ""}
	holders := c.reachableHolders(src, to)
	if src.Node != nil {
		caller.Node, caller.NodeAddr = src.Node.Name(), src.Node.Transport(to.Is6())
		if caller.Pod {
			caller.NodeAddr = sourceAtNode(src, to)
		}
	}
	switch {
	case at != "" && src.Ext != nil && history.FiltersOn(c.world.Node(at), sim.Uplink, caller.Addr):
		return p, invariant.TypedCommand
	case at != "" && src.Ext != nil:
		p.next = c.world.Node(at)
	case src.Ext != nil && len(holders) == 0:
		p.next = nextHop
		if nextHop == nil || src.Ext.Net() != "" { // the client's router chooses the node
			return p, unknownEntry
		}
		at = nextHop.Name()
	case src.Ext != nil:
		// The host resolves the address by ARP or NDP, or has learned the holder from an announcement.
		holder := c.world.Node(holders[0])
		inOwnNetwork := c.cluster.View(holder).HasOwnSubnet(to) || history.BelongsOnSecondCard(holder, to)
		if (src.Ext.Net() != "" && !inOwnNetwork) || !invariant.InPrefixes(src.NS.Addresses(), to) ||
			!c.world.Reachable(src.Name, holders[0]) {
			return p, unknownEntry
		}
		at = holders[0]
	case src.Pod == "":
		if a := src.NS.SourceTo(to); a.IsValid() {
			caller.NodeAddr = a // in IPv6, the kernel may choose another address of the node
		}
		// An Egress IP that is also a load-balancer IP is served by its holder.
		switch {
		case at != "" || len(holders) == 0 || !c.cluster.IsEgressIP(to):
		case !t.Each:
			at = holders[0]
		case c.cluster.Options.LoadBalancerMode == modes.LoadBalancerDSR || c.anyServiceUsesDSR(src.Node):
			return p, unknownEntry // it depends on externalTrafficPolicy
		}
	}
	if t.Node == "" && at != "" && at != caller.Node && len(holders) > 1 {
		return p, unknownEntry
	}
	name, client := caller.Decider(at, "")
	p.decider = c.world.Node(name)
	p.client = client
	return p, ""
}

// anyServiceUsesDSR reports whether node n has received a Service that uses direct server return.
func (c *Checker) anyServiceUsesDSR(n *sim.Node) bool {
	v := c.cluster.View(n)
	for _, svc := range v.Services { //determinism:ignore it is an or
		if v.IsDirect(svc) {
			return true
		}
	}
	return false
}

// dialOf returns the result that the reference model expects for the connection that p describes. v holds the
// Kubernetes objects to base the prediction on, normally those received by the node that chooses the endpoint.
func (c *Checker) dialOf(p *plan, v *reference.View) *Dial {
	a := v.Dial(p.client, p.At, p.Proto)
	d := &Dial{From: p.src.Name, At: p.At, Proto: p.Proto, Client: p.client, View: v, Answer: &a,
		KeepsDestination: c.cluster.Options.LoadBalancerMode == modes.LoadBalancerDSR || a.Direct}
	if p.src.Pod != "" && c.cluster.Options.StrictEgress && (a.HidesClient || v.Node != p.src.Node.Name()) {
		d.ForPod(p.src.Pod, p.src.Addr(p.At.Addr().Is6()), c.cluster.View(p.src.Node))
	}
	return d
}

// expect predicts the outcome of a connection from the client src to the Service target t. The returned plan names the
// node that chooses the endpoint, and the Dial holds the expected result. If no prediction is possible, expect returns
// a non-empty Reason for skipping the connection.
//
// nextHop is the node that an external client uses as its gateway to the target, or nil. It matters only if no node has
// the target's address.
func (c *Checker) expect(src *sim.Source, t trials.Target, nextHop *sim.Node) (plan, *Dial, invariant.Reason) {
	p, why := c.planOf(src, t, nextHop)
	if why != "" {
		return p, nil, why
	}
	return c.expectAtDecider(p)
}

// expectAtDecider returns p unchanged, and the expected result of the connection that p describes. The caller must have
// set p.decider to the node that chooses the endpoint. If that node has a fault or unfinished work, or the reference
// model predicts no result, expectAtDecider returns a non-empty Reason for skipping the connection. The holder of a
// guaranteed address is judged despite its fault.
func (c *Checker) expectAtDecider(p plan) (plan, *Dial, invariant.Reason) {
	settled := c.cluster.Settled(p.decider)
	if !settled && !c.guaranteed[p.At.Addr()] {
		return p, nil, invariant.Unsettled
	}
	d := c.dialOf(&p, c.cluster.View(p.decider))
	if !settled && !c.mustAnswer(&p, d) {
		return p, nil, invariant.Unsettled
	}
	if !d.Answer.Known {
		return p, nil, invariant.NoExpectation
	}
	return p, d, ""
}

// followRequest corrects the plan p and the expected result d if other software has led the request of the observed
// connection o to another node. It may return a non-empty Reason for skipping the connection.
func (c *Checker) followRequest(p plan, d *Dial, o trials.Observation) (plan, *Dial, invariant.Reason) {
	p, d, why := c.followClient(p, d, o)
	if why != "" {
		return p, d, why
	}
	return c.followRoute(p, d, o)
}

// followClient corrects the plan p and the expected result d if an external client has legitimately sent its request to
// an unexpected node. o is the observed connection. followClient returns a plan and an expected result for the node
// that received the request, or p and d unchanged if no correction applies.
//
// An unexpected node is legitimate if other software has put the dialled address on the expected node, p.decider.
// Agents do not announce such an address, so the client's neighbour cache may be stale.
func (c *Checker) followClient(p plan, d *Dial, o trials.Observation) (plan, *Dial, invariant.Reason) {
	if p.src.Ext == nil || p.next != nil || len(o.Journey.Hops) == 0 {
		return p, d, ""
	}
	ip := p.At.Addr()
	entry := c.world.Node(o.Journey.Hops[0].To)
	if entry == nil || entry == p.decider {
		return p, d, ""
	}
	byHand := p.decider.Netns().HasAddress(ip) && !history.AgentConfigured(p.decider, ip)
	if !byHand || c.cluster.IsEgressIP(ip) || history.AgentConfigured(entry, ip) {
		return p, d, ""
	}
	p.decider = entry
	return c.expectAtDecider(p)
}

// tryServices opens a sample of connections to Services, and compares their results with the reference model.
func (c *Checker) tryServices() {
	if len(c.world.Kube.List(kube.KindService)) == 0 {
		return
	}
	clients := c.trials.Clients()
	targets := c.trials.Targets()
	nodes := c.world.Nodes()
	total := len(clients) * len(targets)
	if total == 0 || len(nodes) == 0 {
		return
	}
	c.trials.Peek(serviceRule, func(prober trials.Prober) {
		for range min(total, servicesPerSettle) {
			c.dialCount++
			// Consecutive trials differ in both client and target.
			i := c.dialCount % total
			src := clients[i%len(clients)]
			t := targets[(i/len(clients)+i%len(clients))%len(targets)]
			c.tryService(prober, src, t, nodes[c.dialCount%len(nodes)])
		}
	})
	c.checkEndpointSets()
}

// tryService opens a connection from the client src to the target t, if that is possible, and compares its result with
// the reference model. nextHop is the node that an external client uses as its gateway, or nil.
func (c *Checker) tryService(prober trials.Prober, src *sim.Source, t trials.Target, nextHop *sim.Node) {
	if c.canDial(src, t) {
		c.judge.Record(serviceRule, c.judgeServiceTrial(prober, src, t, nextHop))
	}
}

func (c *Checker) judgeServiceTrial(
	prober trials.Prober, src *sim.Source, t trials.Target, nextHop *sim.Node,
) invariant.Verdict {
	p, d, why := c.expect(src, t, nextHop)
	if why != "" {
		return invariant.NotJudged(why)
	}
	o, ok := prober.SendWithRetry(p.flow())
	if !ok {
		return invariant.NotJudged(invariant.NotSent)
	}
	p, d, why = c.followRequest(p, d, o)
	if why != "" {
		return invariant.NotJudged(why)
	}
	a := c.serviceAttempt(&p, d, o)
	verdict := c.judgeDial(serviceCheck, a, "")
	if a.reachedEndpoint() {
		c.noteChoice(&p, d)
	}
	if d.Answer.Sticky && a.reachedEndpoint() {
		c.judge.Record(stickyRule, judgeRepetition(prober, &p, a))
	}
	return verdict
}

// reachedEndpoint reports whether the connection to a Service has succeeded as the reference model expects.
func (a *Attempt) reachedEndpoint() bool {
	return a.Result.Verdict == sim.OK && a.dial.Judge(a.Result, netip.AddrPort{}) == nil
}

// serviceAttempt returns the Attempt for the observation o of a connection to a Service. p is the connection's plan,
// and d is its expected result.
func (c *Checker) serviceAttempt(p *plan, d *Dial, o trials.Observation) *Attempt {
	a := c.attempt(o)
	a.dial = d
	a.way.Entry = p.decider.Name()
	a.way.KeepsClientIP = d.Answer.Local || d.KeepsDestination
	if chosen := o.Journey.Translations; d.alternative != nil && len(chosen) > 0 && chosen[0].Node == o.Journey.Start {
		a.dial = d.alternative
		a.way.Entry = o.Journey.Start
		a.way.KeepsClientIP = false
	}
	if p.src.Pod == "" && p.src.Node != nil && p.src.Node != p.decider {
		a.way.Client.Addr = p.client.Addr
	}
	return a
}

// judgeDial compares the result of the attempt a, a connection to a Service, with the expected result. The given check
// provides the exemptions. The message of a failure begins with prefix.
func (c *Checker) judgeDial(check invariant.Check[*Attempt], a *Attempt, prefix string) invariant.Verdict {
	c.judgeTunnelHops(a)
	c.checkSource(a)
	failure := a.dial.Judge(a.Result, netip.AddrPort{})
	if failure == nil {
		return c.decide(check, a, nil)
	}
	endpoint := a.destination()
	lostAfterChoice := a.failed() && !a.wasDenied() && a.dial.Judge(a.Result, endpoint) == nil
	switch {
	case lostAfterChoice && !c.cluster.Listens(endpoint, a.Flow.Proto):
		return invariant.PassBecause("endpoint-is-closed")
	case lostAfterChoice && c.awaitsHolder(a):
		return c.judgeDropWithoutHolder(a)
	case a.choseIneligible():
		check = invariant.Allow[*Attempt](check.Rule) // nothing later on the path excuses a wrong endpoint
	}
	failure.Detail = prefix + failure.Detail
	failure.Want = a.dial.expectation()
	return c.decide(check, a, failure)
}

// choseIneligible reports whether the connection was sent to an endpoint that the reference model does not allow for
// the Service. It always returns false in these cases:
//   - The node that should choose the endpoint has a fault or unfinished work, or did not make the choice.
//   - An endpoint of the Service is the address of another Service.
//   - Direct server return is in use.
func (a *Attempt) choseIneligible() bool {
	chosen := a.Journey.Translations
	decider := a.dial.View.Node
	return len(chosen) == 1 && chosen[0].Node == decider && !invariant.Unroutable(chosen[0].To.Addr()) &&
		!a.dial.Answer.Nested && !a.dial.KeepsDestination && !slices.Contains(a.dial.Answer.Backends, chosen[0].To) &&
		a.cluster.Settled(a.cluster.World.Node(decider))
}

// failf returns a failure with a formatted message for this connection to a Service. The failure names the node that
// chose the endpoint.
func (a *Attempt) failf(format string, args ...any) *invariant.Failure {
	failure := invariant.Failf(a.way.Entry, "%s: %s", a, fmt.Sprintf(format, args...))
	failure.Flow = &a.Flow
	return failure
}

// TryClusterIP sends a test connection from the given Pod to the ClusterIP target t, and compares the result with the
// reference model. prober sends the connection, check provides the exemptions, and prefix starts the message of a
// failure. The Pod's node need not have settled: it may have a fault or unfinished work.
func (c *Checker) TryClusterIP(check invariant.Check[*Attempt], prober trials.Prober, pod *sim.Source, t trials.Target,
	prefix string,
) invariant.Verdict {
	p, why := c.planOf(pod, t, nil)
	if why != "" {
		return invariant.NotJudged(why)
	}
	if !c.canDial(pod, t) || pod.AddrTo(t.At.Addr()) != p.client.Addr {
		return invariant.NotJudged(invariant.NotSent)
	}
	d := c.dialOf(&p, c.cluster.View(pod.Node))
	if !d.Answer.Known || d.Answer.Nested { // a nested Service may not be served yet
		return invariant.NotJudged(invariant.NoExpectation)
	}
	o, ok := prober.SendWithRetry(p.flow())
	if !ok {
		return invariant.NotJudged(invariant.NotSent)
	}
	a := c.serviceAttempt(&p, d, o)
	if len(a.leaving().IPs) > 0 && !pod.Node.Idle() {
		return invariant.NotJudged(moving) // the agent may be taking or giving up the Pod's Egress IP
	}
	return c.judgeDial(check, a, prefix)
}
