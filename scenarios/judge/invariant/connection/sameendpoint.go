package connection

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// This file checks the rule same-endpoint, by comparing a client's connections with each other.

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

// maxAffinity is the longest time for which a switch remembers a client's endpoint (docs/reference/services.md).
const maxAffinity = 65535 * time.Second

// podVersion holds the latest state of a Pod, and its resourceVersion at the last change that may end its flows.
type podVersion struct {
	pod     *corev1.Pod
	version string
}

// ObjectChanged must be called for each event in the API server.
func (c *Checker) ObjectChanged(e kube.Event) {
	switch o := e.Object.(type) {
	case *corev1.Service:
		if o.Spec.SessionAffinity == corev1.ServiceAffinityClientIP {
			c.affinityTimeouts[e.Key] = affinityTimeout(o)
		}
	case *corev1.Pod:
		switch last := c.podVersions[e.Key]; {
		case e.Type == kube.Deleted:
			delete(c.podVersions, e.Key)
		case last.pod != nil && onlyBeginsToTerminate(last.pod, o):
			c.podVersions[e.Key] = podVersion{o, last.version}
		default:
			c.podVersions[e.Key] = podVersion{o, o.ResourceVersion}
		}
	}
}

// onlyBeginsToTerminate reports whether the update of a Pod from old to now starts its deletion, and changes nothing
// else that decides whether it serves.
func onlyBeginsToTerminate(old, now *corev1.Pod) bool {
	return old.DeletionTimestamp == nil && now.DeletionTimestamp != nil && maps.Equal(old.Labels, now.Labels) &&
		reflect.DeepEqual(old.Status, now.Status)
}

func affinityTimeout(svc *corev1.Service) time.Duration {
	seconds := corev1.DefaultClientIPServiceAffinitySeconds
	if config := svc.Spec.SessionAffinityConfig; config != nil && config.ClientIP != nil {
		seconds = ptr.Deref(config.ClientIP.TimeoutSeconds, seconds)
	}
	return min(time.Duration(seconds)*time.Second, maxAffinity)
}

// sessionMayHaveEnded reports whether the session of a client at the address and port that p dials may be over. idle is
// the time since the client's previous connection. If several Services compete for the port, the shortest timeout
// counts.
func (c *Checker) sessionMayHaveEnded(p *plan, idle time.Duration) bool {
	shortest := maxAffinity
	for _, svc := range c.servicesAt(p) {
		if timeout, known := c.affinityTimeouts[svc.Namespace+"/"+svc.Name]; known {
			shortest = min(shortest, timeout)
		}
	}
	return idle >= shortest
}

// servicesAt returns the Services in the API server that have the address that p dials, or its port as a node port.
func (c *Checker) servicesAt(p *plan) (services []*corev1.Service) {
	for _, o := range c.world.Kube.List(kube.KindService) {
		if svc := o.(*corev1.Service); offers(svc, p.Target) {
			services = append(services, svc)
		}
	}
	return services
}

// judgeEarlyExchange applies judgeExchange to a probe o that the scenario has sent without waiting for the cluster to
// settle.
func (c *Checker) judgeEarlyExchange(o trials.Observation) invariant.Verdict {
	isBehind := func(n *sim.Node) bool { return !c.cluster.Settled(n) || !n.CaughtUp() }
	if slices.ContainsFunc(c.world.Nodes(), isBehind) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	t, _ := c.targetOf(o.Flow)
	p, d, why := c.expectObserved(t, o)
	if why != "" {
		return invariant.NotJudged(why)
	}
	return c.judgeExchange(&p, c.serviceAttempt(&p, d, o))
}

// judgeExchange checks that a UDP flow, or a client under session affinity, has the same endpoint and source address as
// at its previous probe. This applies even if other endpoints change. A client keeps its endpoint while new connections
// may go there, and a flow keeps it while it serves.
func (c *Checker) judgeExchange(p *plan, a *Attempt) invariant.Verdict {
	f := a.Flow
	r := a.Result
	key := exchangeKey{netip.AddrPortFrom(f.From.Addr(f.To.Is6()), f.SPort), p.At, p.Proto}
	timedOut := func(idle time.Duration) bool { return idle >= maxExchangeIdle }
	why := "the UDP exchange is open"
	keepable := slices.Concat(a.dial.Answer.Backends, a.dial.Answer.Serving)
	switch {
	case f.Proto == packet.ProtoUDP && f.SPort != 0: // An open flow keeps its endpoint, whatever the affinity says.
	case f.Proto == packet.ProtoSCTP && f.SPort != 0 && a.dial.Answer.Sticky:
		return invariant.NotJudged(invariant.NoExpectation) // It may continue an association with another endpoint.
	case a.dial.Answer.Sticky:
		key.from = netip.AddrPortFrom(key.from.Addr(), 0)
		timedOut = func(idle time.Duration) bool { return c.sessionMayHaveEnded(p, idle) }
		why = "the Service has session affinity"
		keepable = a.dial.Answer.Backends
	default:
		return invariant.PassBecause("no-affinity")
	}
	previous, known := c.exchanges[key]
	delete(c.exchanges, key)
	switch {
	case !a.reachedEndpoint():
		return invariant.PassBecause(invariant.NoAnswer)
	case a.dial.Answer.Nested:
		return invariant.NotJudged(invariant.NoExpectation)
	case a.Retries > 0: // A retransmission is a trial, which leaves no state on the nodes.
		return invariant.NotJudged(invariant.Unsettled)
	}
	settled := c.cluster.MembersSettled() || !c.dependsOnGossip(p, a.dial)
	if fingerprint, ready := c.endpointFingerprint(p, r.Backend); ready && settled && !a.metUnsettledNode() {
		c.exchanges[key] = exchange{a, c.world.Now(), fingerprint}
	}
	if !known {
		return invariant.PassBecause("first-connection")
	}
	was := previous.Result
	fingerprint, ready := c.endpointFingerprint(p, was.Backend)
	var failure *invariant.Failure
	switch {
	case timedOut(c.world.Now() - previous.at):
		return invariant.PassBecause("timed-out")
	case !ready || !slices.Contains(keepable, netip.AddrPortFrom(was.To, was.Port)):
		return invariant.PassBecause("endpoint-is-gone")
	case r.Backend != was.Backend:
		failure = a.failf("moved from %s to %s, though %s", was.Backend, r.Backend, why)
	case r.Source != was.Source:
		failure = a.failf("changed its source from %s to %s, though %s", was.Source, r.Source, why)
	}
	switch {
	case !settled:
		return invariant.NotJudged(invariant.Unsettled)
	case fingerprint != previous.fingerprint:
		return invariant.NotJudged(changed)
	}
	return stickyCheck.Decide(a, failure)
}

// dependsOnGossip reports whether the agents' membership affects the connection p with the expected result d. That is
// so for an address that moves between nodes, and for direct server return.
func (c *Checker) dependsOnGossip(p *plan, d *Dial) bool {
	if p.Inner {
		return false
	}
	isFromPool := func(svc *corev1.Service) bool { return history.FromPool(svc) }
	return d.KeepsDestination || c.cluster.IsEgressIP(p.At.Addr()) || slices.ContainsFunc(c.servicesAt(p), isFromPool)
}

// endpointFingerprint returns a summary of the cluster state that may affect the choice of an endpoint for the
// connection p. While the summary stays the same, the client must keep its endpoint. backend is the namespace/name of
// the Pod that is the current endpoint. ready is false if that Pod is gone or not ready. A terminating Pod
// can be ready.
func (c *Checker) endpointFingerprint(p *plan, backend string) (fingerprint string, ready bool) {
	namespace, name, _ := strings.Cut(backend, "/")
	pod, _ := invariant.Get(c.cluster, kube.KindPod, namespace, name).(*corev1.Pod)
	isReady := func(x corev1.PodCondition) bool { return x.Type == corev1.PodReady && x.Status == corev1.ConditionTrue }
	if pod == nil || !slices.ContainsFunc(pod.Status.Conditions, isReady) {
		return "", false
	}
	facts := []any{p.decider.Name(), cmp.Or(c.podVersions[backend].version, pod.ResourceVersion)}
	for _, svc := range c.servicesAt(p) {
		facts = append(facts, svc.ResourceVersion)
		for _, o := range c.world.Kube.List(kube.KindEndpointSlice) {
			slice := o.(metav1.Object)
			isOfService := slice.GetNamespace() == svc.Namespace &&
				slice.GetLabels()[discoveryv1.LabelServiceName] == svc.Name
			if isOfService && len(slice.GetOwnerReferences()) == 0 { // managed slices only reflect the Pods
				facts = append(facts, slice.GetResourceVersion())
			}
		}
	}
	for _, kind := range []kube.Kind{kube.KindNode, kube.KindEgress} {
		for _, o := range c.world.Kube.List(kind) {
			facts = append(facts, o.(metav1.Object).GetResourceVersion())
		}
	}
	for _, n := range c.world.Nodes() {
		facts = append(facts, n.Life(), n.HandVersion(), n.Unquiet())
	}
	return fmt.Sprintln(facts...), true
}

// judgeRepetition opens the connection p again, and checks that it reaches the same endpoint as the attempt first.
func judgeRepetition(prober trials.Prober, p *plan, first *Attempt) invariant.Verdict {
	if first.dial.Answer.Nested {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	second, ok := prober.SendWithRetry(p.flow())
	if !ok {
		return invariant.NotJudged(invariant.NotSent)
	}
	return judgeSecond(first, second, "answered by %s, and then by %s, though the Service has session affinity")
}

// judgeSecond checks that a client's second connection, if it succeeded, reached the same endpoint as the first. format
// is the message of the failure, with a %s for each endpoint.
func judgeSecond(first *Attempt, second trials.Observation, format string) invariant.Verdict {
	if second.Result.Verdict != sim.OK {
		return invariant.NotJudged(invariant.NoAnswer)
	}
	both := *first
	both.Journey.Hops = slices.Concat(first.Journey.Hops, second.Journey.Hops)
	var failure *invariant.Failure
	if second.Result.Backend != first.Result.Backend {
		failure = both.failf(format, first.Result.Backend, second.Result.Backend)
	}
	return stickyCheck.Decide(&both, failure)
}

// parallelConnections is the number of simultaneous connections in judgeParallelAffinity. A browser opens this many at
// once.
const parallelConnections = 6

// judgeParallelAffinity checks session affinity for a client that opens its first connections to the target t
// simultaneously. All of these connections must reach the same endpoint. probe is the scenario's own connection to t.
//
// To simulate simultaneous connections, the effects of each one are rolled back before the next. No connection then
// sees the flows that the switch has learned from another. The client is chosen at random, because the switch has
// already learned flows for the scenario's own client.
func (c *Checker) judgeParallelAffinity(t trials.Target, probe *Attempt) invariant.Verdict {
	if verdict, ends := probe.withoutFollowUp(); ends {
		return verdict
	}
	clients := c.trials.Clients()
	src := clients[c.trials.Draw(len(clients))]
	if !c.canDial(src, t) {
		return invariant.NotJudged(invariant.NotSent)
	}
	p, d, why := c.expect(src, t, c.world.Nodes()[0])
	switch {
	case why != "":
		return invariant.NotJudged(why)
	case !d.Answer.Sticky:
		return invariant.PassBecause("no-affinity")
	case d.Answer.Nested:
		return invariant.NotJudged(invariant.NoExpectation)
	case src.Pod == "" && p.decider.Process() != nil:
		return invariant.NotJudged(otherProxy) // It chooses at random until it has recorded a connection.
	}
	var answered []trials.Observation
	for range parallelConnections {
		c.trials.Peek(stickyRule, func(prober trials.Prober) {
			if o, ok := prober.Send(p.flow()); ok && o.Result.Verdict == sim.OK {
				answered = append(answered, o)
			}
		})
	}
	if len(answered) < 2 {
		return invariant.PassBecause(invariant.NoAnswer)
	}
	differs := func(o trials.Observation) bool { return o.Result.Backend != answered[0].Result.Backend }
	other := answered[max(1, slices.IndexFunc(answered, differs))]
	const format = "reached %s and %s, though parallel connections have session affinity"
	return judgeSecond(c.serviceAttempt(&p, d, answered[0]), other, format)
}
