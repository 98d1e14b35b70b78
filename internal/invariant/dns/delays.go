package dns

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/boundary"
	"towtank/internal/invariant"
	"towtank/internal/invariant/policy"
	"towtank/sim"
	simdns "towtank/sim/dns"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// This file has the part of invariant 8 for answers of DNS that reach a node which has not just settled. Its agent may
// be paused, wait for its watches after a restart, or lose packets to the resolver. That may delay an answer, but must
// not lose it. Only the removal of the resolver's endpoint decides against the answer:
//
//	calm settle ── answer ── the agent cannot judge it ──┬── the agent can ── calm: the address must be allowed
//	                                                     └── the switch has lost the endpoint ── calm: must be denied
//
// After any other disturbance since that settle, the address may be allowed or denied.

const (
	// maxReadDelay is how long the switch may take to pass an answer to an agent that runs.
	maxReadDelay = time.Millisecond
	// maxStartDelay is how long a restarted agent may need to find its Pods in the switch.
	maxStartDelay = time.Second
	// retriesSpan is the time from the first to the last of the agent's three tries to confirm an answer over TCP.
	retriesSpan = 2 * time.Second
	// maxRemovalDelay is how long the removal of an endpoint may be under way. The agent does not trust it meanwhile.
	maxRemovalDelay = 500 * time.Millisecond
	// maxEarlyAnswers is how many answers to one Pod an agent keeps until it has read the policies.
	maxEarlyAnswers = 256
)

// baseline is a node at the last settle at which it was calm.
type baseline struct{ edits, life, effects, handVersions int }

// agentStart is when an agent completed its first list.
type agentStart struct {
	life, pauses int
	at           time.Duration
}

// delay follows an answer until its node is calm.
type delay struct {
	baseline
	query    sim.Flow
	endpoint netip.Addr
	cached   []byte // nil over UDP
	// early is set if the agent has restarted since the baseline.
	early bool
	// judgeable is set from the moment at which the agent may have judged the answer.
	judgeable bool
	// endpointRemoved is set if the endpoint was removed before that.
	endpointRemoved bool
	// lastStalledAt is when the agent was last seen to be held up, and lossy when packets were first lost. Both are negative
	// until that happens. heldUp and losing are what was seen last.
	lastStalledAt, lossStartedAt time.Duration
	stalled, losing              bool
}

// ObjectChanged notes a change in the API.
func (c *Checker) ObjectChanged(e kube.Event) {
	c.edits++
	switch e.Kind {
	case kube.KindPod:
		c.podEdits[e.Key] = c.edits
		for _, a := range c.answers { // the agent may remove the endpoint before it reads the answer
			a.doubtIf(a.delay == nil && a.server == e.Key && c.world.Now()-a.at <= maxReadDelay, policy.Unread)
		}
	case kube.KindEndpointSlice:
		if s, ok := e.Object.(*discoveryv1.EndpointSlice); !ok || len(s.OwnerReferences) == 0 {
			c.lastEdit = c.edits // the others follow from the Pods
		}
	case kube.KindService, kube.KindNamespace, kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy:
		c.lastEdit = c.edits
	}
}

// undisturbed reports whether nothing has happened since a baseline that may keep the answers of a Pod from its agent.
func (c *Checker) undisturbed(n *sim.Node, pod string, b baseline) bool {
	failed := func(e effects.Entry) bool { return e.Fault != "" }
	return max(c.lastEdit, c.podEdits[pod]) <= b.edits && c.handVersionSum() == b.handVersions && n.Up() && !n.TakenOver() &&
		!slices.ContainsFunc(n.JournalSince(b.effects), failed)
}

// beginDelay makes an answer owed once its node is calm, if the switch has copied it to an agent that will read it.
func (c *Checker) beginDelay(a *answer, f sim.Flow, x simdns.Exchange, r sim.Result) {
	n := a.node
	b, known := c.baselines[n]
	d := &delay{baseline: b, query: f, endpoint: r.To, cached: x.Cached,
		early: n.Life() != b.life, lastStalledAt: -1, lossStartedAt: -1}
	start := c.starts[n]
	listens := !d.early || (start.life == n.Life() && start.pauses == n.Pauses() &&
		c.world.Now()-start.at >= maxStartDelay)
	if !known || !listens || !c.world.CanPeek() || (d.cached != nil && (c.world.Lossy() || a.server == "")) {
		return
	}
	a.doubt = policy.NoDoubt
	a.delay = d
	c.updateDelay(a, false)
}

// recordReplacedReply notes that a server has given another reply over TCP. It can no longer confirm the previous one.
func (c *Checker) recordReplacedReply(x simdns.Exchange, r sim.Result) {
	if len(x.Addresses) == 0 { // it may be forged, and take the room of other answers
		c.edits++
		c.lastEdit = c.edits
		return
	}
	for _, a := range c.answers {
		if d := a.delay; d != nil && d.cached != nil && a.server == r.Backend && a.name == x.Name &&
			a.client.Addr.Is6() == x.Addresses[0].Is6() && !bytes.Equal(d.cached, x.Cached) {
			a.doubtIf(true, policy.Unread)
		}
	}
}

// evictEarly excuses the early answers of a sandbox for which the agent has no room. It has to keep the newest answer
// to each question, as long as there is room for all of those.
func (c *Checker) evictEarly(newest *answer) {
	type question struct {
		name               string
		resolver, endpoint netip.Addr
		v6, udp            bool
	}
	var early, repeated []*answer
	asked := map[question]bool{}
	for _, a := range slices.Backward(c.answers) {
		if d := a.delay; d != nil && d.early && a.sandbox == newest.sandbox {
			q := question{a.name, d.query.To, d.endpoint, a.client.Addr.Is6(), d.cached == nil}
			early = append(early, a)
			if asked[q] {
				repeated = append(repeated, a)
			}
			asked[q] = true
		}
	}
	capacity := cmp.Or(c.world.Options().Thresholds.DomainAddresses/4, maxEarlyAnswers)
	if len(early) <= capacity {
		return
	}
	if len(asked) > capacity {
		repeated = early
	}
	for _, a := range repeated {
		a.doubtIf(true, policy.Evicted)
	}
}

// FollowDelays updates the answers that agents have not judged yet. It may send packets, so it must not be called while
// an agent handles an event.
func (c *Checker) FollowDelays(settled bool) {
	if !slices.ContainsFunc(c.answers, func(a *answer) bool { return a.delay != nil }) {
		return
	}
	for _, a := range slices.Clone(c.answers) {
		if a.delay != nil {
			c.updateDelay(a, settled)
		}
	}
}

func (c *Checker) updateDelay(a *answer, settled bool) {
	n, d, now := a.node, a.delay, c.world.Now()
	if epochsOf(n) != a.lastEpochs || !c.undisturbed(n, a.client.Pod, d.baseline) {
		a.doubtIf(true, policy.Unread)
		a.delay = nil
		return
	}
	blocked := !n.AgentRuns() || slices.Contains(c.policies.Awaited(n), boundary.KindClusterNetworkPolicy)
	if d.cached != nil {
		c.updateConfirmation(a)
		blocked = blocked || c.cutOff(n, c.cluster.NodeOfPodAt(d.endpoint))
	}
	stalled := blocked || d.losing || (d.early && !c.cluster.Calm(n))
	if stalled || d.stalled {
		d.lastStalledAt = now
	}
	d.stalled = stalled
	d.judgeable = d.judgeable || !blocked
	if c.podEdits[a.server] > d.edits {
		c.updateEndpoint(a)
	}
	// An agent that waits for its next try is calm.
	if !c.cluster.Calm(n) || (d.cached != nil && d.lastStalledAt >= 0 && !settled && now-d.lastStalledAt < retriesSpan) {
		return
	}
	a.delay = nil
	if d.endpointRemoved && !c.isServingEndpoint(n, d.endpoint) {
		a.addresses = nil
	}
	c.Follow(n)
}

// updateConfirmation excuses an answer over TCP if all tries to confirm it may have failed.
func (c *Checker) updateConfirmation(a *answer) {
	d, now := a.delay, c.world.Now()
	losing := c.world.Lossy()
	if losing && d.lossStartedAt < 0 {
		d.lossStartedAt = now
	}
	server := c.cluster.NodeOfPodAt(d.endpoint)
	a.doubtIf((losing || d.losing) && now-d.lossStartedAt >= retriesSpan, policy.Unread)
	a.doubtIf(server == nil || (server != a.node && server.Unquiet() != ""), policy.Unread)
	d.losing = losing
}

// cutOff reports whether all packets between two nodes are lost in some direction.
func (c *Checker) cutOff(a, b *sim.Node) bool {
	return b != nil && c.cluster.Loss(a.Name(), b.Name()) == 100
}

// updateEndpoint judges an answer whose endpoint has changed. An endpoint is trusted until the agent removes it from
// the switch.
func (c *Checker) updateEndpoint(a *answer) {
	d := a.delay
	readAtOnce := d.lastStalledAt < 0 && d.cached == nil
	if a.mustBeAllowed() {
		a.doubtIf(!readAtOnce || (c.world.Now()-a.at < maxRemovalDelay && !c.sendsTo(d.query, d.endpoint)), policy.Unread)
	}
	if d.judgeable || d.endpointRemoved || c.isServingEndpoint(a.node, d.endpoint) {
		return
	}
	overUDP := d.query
	overTCP := d.query
	overUDP.Proto, overTCP.Proto = packet.ProtoUDP, packet.ProtoTCP
	d.endpointRemoved = !c.sendsTo(overUDP, d.endpoint) && !c.sendsTo(overTCP, d.endpoint)
}

// sendsTo reports whether a new connection may be sent to an endpoint.
func (c *Checker) sendsTo(f sim.Flow, endpoint netip.Addr) bool {
	f.Patient = false
	branches, err := c.world.Branches(f)
	if err != nil {
		c.judge.Decide(copyRule, invariant.Failf("", "a trial could not be sent: %v", err))
	}
	return slices.ContainsFunc(branches, func(b sim.Branch) bool { return b.Endpoint.Addr() == endpoint })
}

// isServingEndpoint reports whether a node has been told that an address is a serving endpoint of a trusted resolver.
func (c *Checker) isServingEndpoint(n *sim.Node, endpoint netip.Addr) bool {
	isServing := func(e discoveryv1.Endpoint) bool {
		is := func(condition *bool) bool { return condition == nil || *condition }
		return slices.Contains(invariant.Addresses(e.Addresses), endpoint) &&
			(is(e.Conditions.Ready) || is(e.Conditions.Serving))
	}
	t := n.Told()
	for key, svc := range t.Services { //determinism:ignore it is any of them
		for _, s := range t.Slices[key] { //determinism:ignore it is any of them
			if len(c.resolverIPs(svc)) > 0 && slices.ContainsFunc(s.Endpoints, isServing) {
				return true
			}
		}
	}
	return false
}
