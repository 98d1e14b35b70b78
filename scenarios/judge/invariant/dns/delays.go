package dns

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/boundary"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	simdns "towtank/sim/dns"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// This file checks the part of invariant 8 for DNS answers that reach a node which has not just settled. The agent may
// be paused, wait for its watches after a restart, or lose packets to the resolver. That may delay an answer, but must
// not lose it. The answer is discarded only if the resolver's endpoint is removed first:
//
//	settled ── answer ── the agent is blocked ──┬── the agent continues ── settled: the address must be allowed
//	                                            └── the switch loses the endpoint ── settled: must be denied
//
// After any other disturbance since the first settle, the address may be allowed or denied.

const (
	// maxReadDelay is how long the switch may take to pass an answer to a running agent.
	maxReadDelay = time.Millisecond
	// maxStartDelay is how long a restarted agent may need to find its Pods in the switch.
	maxStartDelay = time.Second
	// retriesSpan is the time from the first to the last of the agent's three tries to confirm an answer over TCP.
	retriesSpan = 2 * time.Second
	// maxRemovalDelay is how long the removal of an endpoint may take. The agent does not trust the endpoint meanwhile.
	maxRemovalDelay = 500 * time.Millisecond
	// maxEarlyAnswers is how many answers to one Pod a restarted agent buffers until it has read the policies.
	maxEarlyAnswers = 256
)

// baseline is a snapshot of a node's counters, taken when the cluster has settled and the node has no fault, partition
// or pending work. A later comparison shows what has happened since. The fields count, in order: API changes, starts of
// the agent, writes by the agent, and manual changes to any node.
type baseline struct{ edits, life, effects, handVersions int }

// agentStart describes the start of one run of an agent. The field at is the time when the run's first watch synced.
// life and pauses count how often the node's agent had been started and paused by then.
type agentStart struct {
	life, pauses int
	at           time.Duration
}

// delay tracks a DNS answer that the agent may process late. The tracking ends when the agent's node has settled.
type delay struct {
	baseline
	query    sim.Flow
	endpoint netip.Addr
	cached   []byte // the reply over TCP, or nil over UDP
	// early is set if the agent has restarted since the baseline.
	early bool
	// judgeable is set from the moment at which the agent may have processed the answer.
	judgeable bool
	// endpointRemoved is set if the resolver's endpoint was removed before the agent could process the answer.
	endpointRemoved bool
	// lastStalledAt is when the agent was last seen to be stalled, and lossStartedAt is when packet loss began. Both
	// are negative until that happens. stalled and losing are the conditions at the last update.
	lastStalledAt, lossStartedAt time.Duration
	stalled, losing              bool
}

// ObjectChanged must be called for each event e in the API server. It records the changes that may affect how an agent
// processes a DNS answer.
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
			c.lastEdit = c.edits // managed slices only reflect the Pods
		}
	case kube.KindService, kube.KindNamespace, kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy:
		c.lastEdit = c.edits
	}
}

// undisturbed reports whether the agent of node n has had no reason to miss DNS answers to the given Pod since the
// snapshot b was taken. Examples of such reasons are a relevant API change, a manual change to a node, and a failed
// write by the agent.
func (c *Checker) undisturbed(n *sim.Node, pod string, b baseline) bool {
	failed := func(e effects.Entry) bool { return e.Fault != "" }
	unchanged := max(c.lastEdit, c.podEdits[pod]) <= b.edits && c.handVersionSum() == b.handVersions
	return unchanged && n.Up() && !n.TakenOver() && !slices.ContainsFunc(n.JournalSince(b.effects), failed)
}

// beginDelay marks the DNS answer a as delayed if the agent of the client's node can be expected to read the answer
// eventually. It is called for an answer that the agent may not read at once, for example because the node has
// unfinished work. The node must allow the addresses of a delayed answer once it has settled. If the answer is not
// marked, the checks accept that the agent may have missed it.
//
// f is the connection that carried the query, x holds the query and the reply, and r is the connection's result.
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

// recordReplacedReply marks earlier DNS answers as possibly missed by the agent, if their server has now given a
// different reply to the same question. x holds the new query and reply, and r is the result of their connection.
// recordReplacedReply must be called for each DNS reply over TCP.
//
// An agent confirms an answer over TCP by repeating the query. If the server's reply changes before the agent has done
// so, the confirmation fails.
func (c *Checker) recordReplacedReply(x simdns.Exchange, r sim.Result) {
	if len(x.Addresses) == 0 { // the reply may be forged, and may evict other answers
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

// evictEarly marks the DNS answers that a restarted agent may have discarded for lack of space. Until it has read the
// policies, such an agent keeps answers in a limited buffer. evictEarly does nothing unless the Pod sandbox that
// received newAnswer has more answers than fit. It does not mark the latest answer to each question, unless these
// latest answers alone exceed the buffer.
func (c *Checker) evictEarly(newAnswer *answer) {
	type question struct {
		name               string
		resolver, endpoint netip.Addr
		v6, udp            bool
	}
	var early, repeated []*answer
	asked := map[question]bool{}
	for _, a := range slices.Backward(c.answers) {
		if d := a.delay; d != nil && d.early && a.sandbox == newAnswer.sandbox {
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

// FollowDelays updates the DNS answers that agents may not have processed yet. justSettled is true if the cluster has
// just settled. FollowDelays may send packets, so it must not be called while an agent handles an event.
func (c *Checker) FollowDelays(justSettled bool) {
	if !slices.ContainsFunc(c.answers, func(a *answer) bool { return a.delay != nil }) {
		return
	}
	for _, a := range slices.Clone(c.answers) {
		if a.delay != nil {
			c.updateDelay(a, justSettled)
		}
	}
}

func (c *Checker) updateDelay(a *answer, settled bool) {
	n := a.node
	d := a.delay
	now := c.world.Now()
	if epochsOf(n) != a.lastEpochs || !c.undisturbed(n, a.client.Pod, d.baseline) {
		a.doubtIf(true, policy.Unread)
		a.delay = nil
		return
	}
	blocked := !n.AgentRuns() || slices.Contains(c.policies.UnsyncedKinds(n), boundary.KindClusterNetworkPolicy)
	if d.cached != nil {
		c.updateConfirmation(a)
		blocked = blocked || c.cutOff(n, c.cluster.NodeOfPodAt(d.endpoint))
	}
	stalled := blocked || d.losing || (d.early && !c.cluster.SettledAndConnected(n))
	if stalled || d.stalled {
		d.lastStalledAt = now
	}
	d.stalled = stalled
	d.judgeable = d.judgeable || !blocked
	if c.podEdits[a.server] > d.edits {
		c.updateEndpoint(a)
	}
	// An agent that waits to retry a confirmation appears settled.
	mayRetry := d.cached != nil && d.lastStalledAt >= 0 && !settled && now-d.lastStalledAt < retriesSpan
	if !c.cluster.SettledAndConnected(n) || mayRetry {
		return
	}
	a.delay = nil
	if d.endpointRemoved && !c.isServingEndpoint(n, d.endpoint) {
		a.addresses = nil
	}
	c.Follow(n)
}

// updateConfirmation marks the DNS answer a as possibly missed by the agent, if the agent may have failed to confirm
// it. The answer must have come over TCP. The agent confirms such an answer by repeating the query. That can fail if
// packet loss lasts for all retries, or if the resolver's Pod is gone or on another node that has a fault.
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

// cutOff reports whether all packets between the nodes a and b are lost in at least one direction.
func (c *Checker) cutOff(a, b *sim.Node) bool {
	return b != nil && c.cluster.Loss(a.Name(), b.Name()) == 100
}

// updateEndpoint revises what is expected of the agent for the DNS answer a, which the agent may not have read yet. It
// is called after the resolver Pod that sent the answer has changed.
//
// The agent trusts that Pod only while the Pod is a Service endpoint in the switch. If the agent may have removed the
// endpoint before reading the answer, updateEndpoint marks the answer as possibly missed. If the agent has certainly
// removed the endpoint first, updateEndpoint records that the agent must discard the answer.
func (c *Checker) updateEndpoint(a *answer) {
	d := a.delay
	readAtOnce := d.lastStalledAt < 0 && d.cached == nil
	if a.mustBeAllowed() {
		recent := c.world.Now()-a.at < maxRemovalDelay
		a.doubtIf(!readAtOnce || (recent && !c.sendsTo(d.query, d.endpoint)), policy.Unread)
	}
	if d.judgeable || d.endpointRemoved || c.isServingEndpoint(a.node, d.endpoint) {
		return
	}
	overUDP := d.query
	overTCP := d.query
	overUDP.Proto, overTCP.Proto = packet.ProtoUDP, packet.ProtoTCP
	d.endpointRemoved = !c.sendsTo(overUDP, d.endpoint) && !c.sendsTo(overTCP, d.endpoint)
}

// sendsTo reports whether the given endpoint is among the Service endpoints to which a switch could now send the new
// connection f.
func (c *Checker) sendsTo(f sim.Flow, endpoint netip.Addr) bool {
	f.Patient = false
	branches, err := c.world.Branches(f)
	if err != nil {
		c.judge.Record(copyRule, trials.SendFailed(err))
	}
	return slices.ContainsFunc(branches, func(b sim.Branch) bool { return b.Endpoint.Addr() == endpoint })
}

// isServingEndpoint reports whether the given endpoint is ready or serving in an EndpointSlice of a trusted DNS
// resolver. Only the slices that node n has received count.
func (c *Checker) isServingEndpoint(n *sim.Node, endpoint netip.Addr) bool {
	isServing := func(e discoveryv1.Endpoint) bool {
		is := func(condition *bool) bool { return condition == nil || *condition }
		return slices.Contains(invariant.ParseAddresses(e.Addresses), endpoint) &&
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
