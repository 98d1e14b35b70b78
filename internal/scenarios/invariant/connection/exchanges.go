package connection

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/scenarios/invariant"
	"towtank/internal/scenarios/invariant/history"
	"towtank/internal/scenarios/invariant/trials"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// This file checks the parts of invariant 5 that need more than one connection or packet: parallel connections, ICMP
// errors, and repeated requests. They are checked for the probes of generated scenarios.

// exchangeKey identifies traffic that must stay with one Service endpoint. Normally the key stands for one UDP or SCTP
// flow. A key with the source port 0 stands for all connections of one client to a Service port with session affinity.
type exchangeKey struct {
	from  netip.AddrPort
	to    netip.AddrPort
	proto uint8
}

// exchange records the last successful connection that the scenario has sent for an exchangeKey, so that the next one
// can be compared with it.
type exchange struct {
	*Attempt
	at          time.Duration
	fingerprint string // see endpointFingerprint
}

// maxExchangeIdle is the longest pause after which a UDP flow must still have its endpoint. Conntrack forgets the flow
// after 30 s.
const maxExchangeIdle = 25 * time.Second

// checkSameEndpoint checks that a UDP flow, or a client under session affinity, keeps its endpoint and source address
// between probes. This applies while the endpoint stays ready, even if other endpoints change.
func (c *Checker) checkSameEndpoint(p *plan, a *Attempt) {
	f := a.Flow
	r := a.Result
	answer := a.dial.Answer
	key := exchangeKey{netip.AddrPortFrom(f.From.Addr(f.To.Is6()), r.SPort), p.At, p.Proto}
	why := "the UDP exchange is open"
	// Affinity ends at a fixed time after it was learned, which may have been at any time since the start.
	sticky := answer.Sticky && c.world.Now() < c.shortestAffinity()
	switch {
	case sticky:
		key.from = netip.AddrPortFrom(key.from.Addr(), 0)
		why = "the Service has session affinity"
	case f.Proto != packet.ProtoUDP:
		return
	}
	previous, known := c.exchanges[key]
	delete(c.exchanges, key)
	if r.Verdict != sim.OK || a.Retries > 0 { // a retransmission is a trial, which leaves no state on the nodes
		return
	}
	if fingerprint := c.endpointFingerprint(p, r.Backend); fingerprint != "" && !a.metUnsettledNode() {
		c.exchanges[key] = exchange{a, c.world.Now(), fingerprint}
	}
	if !known || (!sticky && c.world.Now()-previous.at > maxExchangeIdle) {
		return
	}
	if previous.fingerprint != c.endpointFingerprint(p, previous.Result.Backend) ||
		!slices.Contains(answer.Backends, netip.AddrPortFrom(previous.Result.To, previous.Result.Port)) {
		return
	}
	var failure *invariant.Failure
	switch {
	case r.Backend != previous.Result.Backend:
		failure = a.failf("moved from %s to %s, though %s", previous.Result.Backend, r.Backend, why)
	case r.Source != previous.Result.Source:
		failure = a.failf("changed its source from %s to %s, though %s", previous.Result.Source, r.Source, why)
	}
	stickyCheck.Decide(c.judge, a, failure)
}

// lastReply records which endpoint last replied to a flow, and when.
type lastReply struct {
	endpoint netip.AddrPort
	at       time.Duration
}

// maxFlowIdle is the longest time for which a node remembers the Service endpoint of an idle flow. It equals the idle
// timeout of flows that use direct server return.
const maxFlowIdle = 300 * time.Second

// allowFormerEndpoint widens the expected result d for the observed connection o, which the scenario has sent. If o
// continues an earlier UDP or SCTP flow, it may keep that flow's endpoint, even though new connections go elsewhere.
// allowFormerEndpoint therefore adds that endpoint to d, provided that the endpoint is still serving. It also records
// the endpoint of o for the next call. It ignores TCP.
func (c *Checker) allowFormerEndpoint(p *plan, d *Dial, o trials.Observation) {
	f := o.Flow
	if f.SPort == 0 || f.Proto == packet.ProtoTCP {
		return
	}
	key := exchangeKey{netip.AddrPortFrom(f.From.Addr(f.To.Is6()), f.SPort), p.At, p.Proto}
	last, now := c.lastReplies[key], c.world.Now()
	if now-last.at <= maxFlowIdle && slices.Contains(d.Answer.Serving, last.endpoint) {
		d.Answer.Backends = append(slices.Clone(d.Answer.Backends), last.endpoint)
	}
	c.lastReplies[key] = lastReply{netip.AddrPortFrom(o.Result.To, o.Result.Port), now}
}

// shortestAffinity returns the shortest session affinity timeout of all Services, and at most the default timeout.
func (c *Checker) shortestAffinity() time.Duration {
	seconds := corev1.DefaultClientIPServiceAffinitySeconds
	for _, o := range c.world.Kube.List(kube.KindService) {
		if config := o.(*corev1.Service).Spec.SessionAffinityConfig; config != nil && config.ClientIP != nil &&
			config.ClientIP.TimeoutSeconds != nil {
			seconds = min(seconds, *config.ClientIP.TimeoutSeconds)
		}
	}
	return time.Duration(seconds) * time.Second
}

// endpointFingerprint returns a summary of the cluster state that may affect the choice of an endpoint for the
// connection p. While the summary stays the same, the client must keep its endpoint. backend is the namespace/name of
// the Pod that is the current endpoint.
//
// The result is "" if the client need not keep that endpoint: the Pod is gone, not ready or terminating, or gossip has
// not converged, so that an address may be moving.
func (c *Checker) endpointFingerprint(p *plan, backend string) string {
	namespace, name, _ := strings.Cut(backend, "/")
	pod, _ := invariant.Get(c.cluster, kube.KindPod, namespace, name).(*corev1.Pod)
	isReady := func(x corev1.PodCondition) bool { return x.Type == corev1.PodReady && x.Status == corev1.ConditionTrue }
	if pod == nil || pod.DeletionTimestamp != nil || !slices.ContainsFunc(pod.Status.Conditions, isReady) ||
		!c.cluster.MembersSettled() {
		return ""
	}
	facts := []any{p.decider.Name(), pod.ResourceVersion}
	for _, kind := range []kube.Kind{kube.KindService, kube.KindNode, kube.KindEgress} {
		for _, o := range c.world.Kube.List(kind) {
			facts = append(facts, o.(metav1.Object).GetResourceVersion())
		}
	}
	for _, o := range c.world.Kube.List(kube.KindEndpointSlice) {
		if slice := o.(metav1.Object); len(slice.GetOwnerReferences()) == 0 { // managed slices only reflect the Pods
			facts = append(facts, slice.GetResourceVersion())
		}
	}
	for _, n := range c.world.Nodes() {
		facts = append(facts, n.Life(), n.HandVersion(), n.Unquiet())
	}
	return fmt.Sprintln(facts...)
}

// parallelConnections is the number of simultaneous connections in checkParallelAffinity. A browser opens this many at
// once.
const parallelConnections = 6

// checkParallelAffinity checks session affinity for a client that opens its first connections to the target t
// simultaneously. All of these connections must reach the same endpoint.
//
// To simulate simultaneous connections, the effects of each one are rolled back before the next. No connection then
// sees the flows that the switch has learned from another. The client is chosen at random, because the switch has
// already learned flows for the scenario's own client.
func (c *Checker) checkParallelAffinity(t trials.Target) {
	clients := c.trials.Clients()
	src := clients[c.trials.Draw(len(clients))]
	if !c.canDial(src, t) {
		return
	}
	p, d, why := c.expect(src, t, c.world.Nodes()[0])
	if why != "" || !d.Answer.Sticky || d.Answer.Nested {
		return
	}
	if src.Pod == "" && p.decider.Process() != nil {
		return // kube-proxy serves this client, and chooses at random until it has recorded a connection
	}
	var first *Attempt
	for range parallelConnections {
		c.trials.Peek(stickyRule, func(prober trials.Prober) {
			switch o, ok := prober.Send(p.flow()); {
			case !ok || o.Result.Verdict != sim.OK:
			case first == nil:
				first = c.serviceAttempt(&p, d, o)
			default:
				c.judgeSecond(first, o, "reached %s and %s, though parallel connections have session affinity")
			}
		})
	}
}

// checkICMPError checks that an ICMP error from a UDP client reaches the Pod whose reply it quotes. Path MTU discovery
// depends on that.
func (c *Checker) checkICMPError(p *plan, probe *Attempt) {
	f := probe.Flow
	if f.Proto != packet.ProtoUDP {
		return
	}
	f.Size = 0
	f.DF = false
	f.Patient = false
	c.trials.Peek(errorRule, func(prober trials.Prober) {
		o, delivered, ok := prober.SendAndRejectReply(f)
		if !ok || o.Result.Verdict != sim.OK || c.cluster.PodAt(o.Result.To) == "" {
			return
		}
		a := c.serviceAttempt(p, probe.dial, o)
		var failure *invariant.Failure
		if !delivered {
			failure = a.failf("the client's ICMP error is lost, though %s has sent the reply that it quotes",
				o.Result.Backend)
		}
		c.decide(icmpErrorCheck, a, failure)
	})
}

// checkDSRSource checks that the endpoint sees an external client's own address if the Service uses direct server
// return (DSR). p describes the connection, and the attempt a holds its result.
//
// The reference model also allows source NAT, because some Service addresses need NAT even with DSR. This stricter
// check therefore applies only if the client dials one of these addresses:
//   - a load-balancer IP that no machine can have as its own address
//   - an address from a pool in the nodes' subnet
func (c *Checker) checkDSRSource(p *plan, a *Attempt) {
	direct := a.dial.Answer.Direct && c.cluster.Options.Tunnelled && p.src.Ext != nil && p.Node == "" && !p.Each
	if !direct || c.cluster.PodAt(a.Result.To) == "" || c.needsNAT(p) {
		return
	}
	var failure *invariant.Failure
	if a.Result.Source != p.client.Addr {
		failure = a.failf("%s sees the source %s, in spite of direct server return", a.Result.Backend, a.Result.Source)
	}
	dsrSourceCheck.Decide(c.judge, a, failure)
}

// needsNAT reports whether the address that the planned connection p dials needs NAT even with direct server return.
// This holds for these addresses:
//   - an Egress IP
//   - an address from a pool with a subnet of its own
//   - an address that other software has put on the node that chooses the endpoint
func (c *Checker) needsNAT(p *plan) bool {
	ip := p.At.Addr()
	copies := 0
	for _, own := range p.decider.Netns().Addresses() {
		if own.Addr() == ip {
			copies++
		}
	}
	if history.AgentConfigured(p.decider, ip) {
		copies--
	}
	return copies > 0 || c.cluster.IsEgressIP(ip) || c.cluster.View(p.decider).HasOwnSubnet(ip)
}
