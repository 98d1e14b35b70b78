package connection

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/unit"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/journey"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// This file checks standing flows. It compares each with a new connection between the same client and destination.
// Other rules compare such new connections with the reference model.

var (
	standingUDPRule = invariant.NewRule(5, "standing-udp",
		"A UDP or SCTP flow that keeps sending works if new flows do, has their source, and has a serving endpoint. "+
			"It stops if they do, unless a network policy, a traffic policy or source ranges stop them.")
	standingTCPRule = invariant.NewRule(5, "standing-tcp",
		"An open TCP connection keeps its endpoint and source while its Pods, its Service and the nodes stay the same.")

	standingUDPCheck = invariant.Allow(standingUDPRule, excuse(capturedHost, (*Attempt).metCapturedHost),
		excuse(overBandwidth, (*Attempt).wasOverBandwidth))
	outlastingCheck  = Allow(standingUDPRule, withTypedCommands(externalExcuses...)...)
	standingTCPCheck = invariant.Allow(standingTCPRule, excuse(capturedHost, (*Attempt).metCapturedHost),
		excuse(overBandwidth, (*Attempt).wasOverBandwidth))
)

// workingConnection describes a standing TCP connection at the last check at which it had the same result as a new
// connection.
type workingConnection struct {
	result      sim.Result
	fingerprint string // see connectionFingerprint
}

// checkStandingFlows sends a packet on each standing flow, and judges it if all nodes have settled.
func (c *Checker) checkStandingFlows() {
	runsKubeProxy := func(n *sim.Node) bool { return n.Process() != nil } // e2e/kubeproxy judges those flows
	if c.Thorough && c.world.CanPeek() && !slices.ContainsFunc(c.world.Nodes(), runsKubeProxy) {
		c.sendOnStandingFlows()
	}
}

func (c *Checker) sendOnStandingFlows() {
	unsettled := func(n *sim.Node) bool { return !c.cluster.SettledAndConnected(n) }
	settled := c.cluster.AnnouncementsArrived() && !slices.ContainsFunc(c.world.Nodes(), unsettled)
	working := c.workingConnections
	c.workingConnections = map[*sim.Conn]workingConnection{}
	c.trials.PeekStreams(standingUDPRule, func(conn *sim.Conn, f sim.Flow, r sim.Result, path journey.Journey) {
		rule := standingUDPRule
		if f.Proto == packet.ProtoTCP {
			rule = standingTCPRule
		}
		a := c.attempt(trials.Observation{Flow: f, Result: r, Journey: path})
		verdict := invariant.NotJudged(invariant.Unsettled)
		if settled && !a.LacksNeighbour() {
			verdict = c.judgeStandingFlow(conn, a, working[conn])
		}
		c.judge.Record(rule, verdict)
	})
}

// judgeStandingFlow compares the packet a, which was sent on the open connection conn, with new connections between the
// same client and destination. For TCP, before describes conn at the previous check.
func (c *Checker) judgeStandingFlow(conn *sim.Conn, a *Attempt, before workingConnection) invariant.Verdict {
	fresh, err := c.world.Branches(a.Flow)
	switch {
	case err != nil:
		return trials.SendFailed(err)
	case a.Flow.Proto == packet.ProtoTCP:
		return c.judgeStandingTCP(conn, a, fresh, before)
	}
	return c.judgeStandingUDP(a, fresh)
}

// judgeStandingUDP compares the packet a of a standing UDP or SCTP flow with new flows. fresh has one result for each
// endpoint that a new flow could get.
func (c *Checker) judgeStandingUDP(a *Attempt, fresh []sim.Branch) invariant.Verdict {
	r := a.Result
	endpoint := a.destination()
	peers := slices.DeleteFunc(slices.Clone(fresh), func(b sim.Branch) bool {
		return cmp.Or(b.Endpoint, a.way.Dialled) != endpoint
	})
	if len(peers) == 0 && endpoint != a.way.Dialled && !invariant.Unroutable(endpoint.Addr()) {
		return c.judgeFormerEndpoint(a, endpoint)
	}
	if len(peers) == 0 {
		peers = fresh // the flow has reached no endpoint
	}
	fails := func(b sim.Branch) bool { return b.Verdict != sim.OK }
	// A policy denies only new flows, as docs/reference/policies.md says.
	allowsOpenFlow := func(b sim.Branch) bool { return b.Arrived || b.Denied != nil }
	hasSource := func(b sim.Branch) bool { return b.Source == r.Source }
	var failure *invariant.Failure
	switch {
	case r.Arrived && !slices.ContainsFunc(fresh, allowsOpenFlow):
		return c.judgeOutlastingFlow(a)
	case slices.ContainsFunc(peers, fails):
		works := func(b sim.Branch) bool { return !fails(b) }
		if r.Verdict == sim.OK || slices.ContainsFunc(peers, works) {
			return invariant.NotJudged(invariant.NoExpectation)
		}
	case r.Arrived && !slices.ContainsFunc(peers, hasSource) && !a.hasSourceOfFormerEntry() &&
		!a.isServedByOwnNode():
		failure = a.standingFailure("has the source %s, but a new flow has %s", r.Source, peers[0].Source)
	case r.Verdict != sim.OK:
		failure = a.standingFailure("has the result %s%s, but a new flow is answered", r.Verdict, noteSuffix(r))
	}
	return standingUDPCheck.Decide(a, failure)
}

// hasSourceOfFormerEntry reports whether an external client's packet was tunnelled untranslated to a second node, which
// has sent it to an endpoint that is no Pod, from one of its own addresses. Direct server return chooses only Pods, so
// the flow has begun at that second node, and rightly keeps the source that it got there.
func (a *Attempt) hasSourceOfFormerEntry() bool {
	j := &a.Journey
	if a.Flow.From.Ext == nil || len(j.Translations) == 0 || a.cluster.PodNetwork(a.destination().Addr()) != nil {
		return false
	}
	node := a.cluster.World.Node(j.Translations[0].Node)
	isTunnelToNode := func(h journey.Hop) bool { return h.Tunnel && !h.Reply && h.To == node.Name() }
	if node == nil || !slices.ContainsFunc(j.Hops, isTunnelToNode) {
		return false
	}
	to := a.destination().Addr()
	masqueraded := history.MasqueradeSources(node, history.ExitLinks(node, to), to)
	return invariant.Unroutable(a.Result.Source) || slices.Contains(masqueraded, a.Result.Source)
}

// isServedByOwnNode reports whether a Pod's own node has translated the flow to an endpoint that is no Pod, and has
// masqueraded it, as it should for a Pod without an Egress. A node serves the node ports of other nodes while the Pod
// has an Egress, and a flow that has begun then rightly stays on that node.
func (a *Attempt) isServedByOwnNode() bool {
	from, to := a.Flow.From, a.destination().Addr()
	translations := a.Journey.Translations
	if from.Pod == "" || len(translations) == 0 || translations[0].Node != from.Node.Name() {
		return false
	}
	isAtOtherNode := a.cluster.IsTransport(a.Flow.To) && !history.IsPrimary(from.Node, a.Flow.To)
	if !isAtOtherNode || a.cluster.PodNetwork(to) != nil || len(a.leaving().IPs) > 0 {
		return false
	}
	return slices.Contains(history.MasqueradeSources(from.Node, history.ExitLinks(from.Node, to), to), a.Result.Source)
}

// judgeOutlastingFlow judges a standing flow whose packet a arrives, although no new flow does. That is a failure,
// unless an exemption explains why new flows are lost.
func (c *Checker) judgeOutlastingFlow(a *Attempt) invariant.Verdict {
	fresh := trials.Observation{Flow: a.Flow}
	fresh.Flow.SPort = 0
	var sendErr error
	peekErr := c.world.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
		fresh.Result, sendErr = probe(fresh.Flow)
		fresh.Journey = c.world.LastJourney()
	})
	if err := cmp.Or(sendErr, peekErr); err != nil {
		return trials.SendFailed(err)
	}
	if fresh.LacksNeighbour() {
		return invariant.NotJudged(invariant.Unsettled)
	}
	failure := a.standingFailure("arrives, but a new flow does not (%s)", &fresh.Journey)
	return outlastingCheck.Decide(c.attempt(fresh), failure)
}

// judgeFormerEndpoint checks a standing flow that goes to an endpoint which no new flow would get. The endpoint must
// still serve the Service.
func (c *Checker) judgeFormerEndpoint(a *Attempt, endpoint netip.AddrPort) invariant.Verdict {
	var serving []netip.AddrPort
	if t, ok := c.targetOf(a.Flow); ok {
		_, d, why := c.expect(a.Flow.From, t, a.Flow.Next)
		if why != "" || c.mayBeChain(d.Answer) { // the model lists only the endpoints of a chain's first Service
			return invariant.NotJudged(cmp.Or(why, invariant.NoExpectation))
		}
		serving = slices.Concat(d.Answer.Serving, d.Answer.Backends)
	}
	var failure *invariant.Failure
	if !slices.Contains(serving, endpoint) {
		failure = a.standingFailure("goes to %s, but the serving endpoints are %v", endpoint, serving)
	}
	return standingUDPCheck.Decide(a, failure)
}

// mayBeChain reports whether an endpoint in the reference model's answer may be the address of another Service. If the
// model expects a drop, it does not look for chains. Any endpoint that is not a Pod then counts as a possible Service.
func (c *Checker) mayBeChain(answer *reference.Answer) bool {
	isNoPod := func(e netip.AddrPort) bool { return c.cluster.PodAt(e.Addr()) == "" }
	return answer.Nested || (answer.Allows(reference.Drop) && slices.ContainsFunc(answer.Serving, isNoPod))
}

// judgeStandingTCP compares the packet a of the connection conn with the result at the previous check, before. fresh
// has the results of a new connection at each endpoint.
func (c *Checker) judgeStandingTCP(
	conn *sim.Conn, a *Attempt, fresh []sim.Branch, before workingConnection,
) invariant.Verdict {
	same := func(x, y sim.Result) bool {
		return x.Verdict == sim.OK && y.Verdict == sim.OK && x.To == y.To && x.Port == y.Port && x.Source == y.Source
	}
	isPossible := func(r sim.Result) bool {
		return slices.ContainsFunc(fresh, func(b sim.Branch) bool { return same(b.Result, r) })
	}
	r, was := a.Result, before.result
	// Other probes change the route of an external client to any address but a node's.
	keepsRoute := a.Flow.From.Ext == nil || c.cluster.IsTransport(a.Flow.To)
	if keepsRoute && isPossible(r) {
		c.workingConnections[conn] = workingConnection{r, c.connectionFingerprint(a.Flow, r)}
	}
	switch {
	case was.Verdict != sim.OK:
		return invariant.PassBecause("not-working-before")
	case !isPossible(was):
		return invariant.PassBecause("endpoint-or-source-is-gone")
	case before.fingerprint != c.connectionFingerprint(a.Flow, was):
		return invariant.PassBecause(changed)
	}
	var failure *invariant.Failure
	switch {
	case r.Verdict != sim.OK:
		failure = a.standingFailure("has the result %s%s, but %s still answers", r.Verdict, noteSuffix(r), was.Backend)
	case !same(r, was):
		failure = a.standingFailure("reaches %s from %s, not %s from %s", r.To, r.Source, was.To, was.Source)
	}
	return standingTCPCheck.Decide(a, failure)
}

// connectionFingerprint summarises the state whose change may end the TCP connection f, which had the result r.
// Restarts of agents, and changes to other Pods, to endpoints and to policies are not part of it.
func (c *Checker) connectionFingerprint(f sim.Flow, r sim.Result) string {
	var facts []any
	for _, pod := range []string{f.From.Pod, r.Backend} {
		namespace, name, _ := strings.Cut(pod, "/")
		if o, ok := invariant.Get(c.cluster, kube.KindPod, namespace, name).(metav1.Object); ok {
			facts = append(facts, o.GetResourceVersion())
		}
	}
	kinds := []kube.Kind{kube.KindNode}
	if r.To != f.To {
		kinds = append(kinds, kube.KindService)
	}
	if c.cluster.PodAt(r.To) == "" {
		// Even an Egress that has come and gone may have ended a connection to the outside.
		for _, n := range c.world.Nodes() {
			facts = append(facts, n.Writes(concernsEgress)["switch"])
		}
	}
	for _, kind := range kinds {
		for _, o := range c.world.Kube.List(kind) {
			facts = append(facts, o.(metav1.Object).GetResourceVersion())
		}
	}
	for _, n := range c.world.Nodes() {
		facts = append(facts, n.HandVersion())
	}
	return fmt.Sprintln(facts...)
}

func concernsEgress(units []string) bool {
	return slices.ContainsFunc(units, func(name string) bool {
		kind := unit.KindOf(name)
		return kind == unit.PodEgress.Kind || kind == unit.EgressIP.Kind
	})
}

func (a *Attempt) standingFailure(format string, args ...any) *invariant.Failure {
	failure := invariant.Failf("", "the standing flow %s %s\n  path: %s", a, fmt.Sprintf(format, args...), &a.Journey)
	failure.Cause = a.String()
	failure.Fate = a.fate()
	return failure
}

// missedSourceNAT reports whether the connection has arrived with a Pod's address from a node on which a command has
// removed the rules for source NAT.
func (a *Attempt) missedSourceNAT() bool {
	exit := a.cluster.World.Node(a.Result.Via)
	return exit != nil && a.cluster.PodNetwork(a.Result.Source) != nil && a.cluster.LostNATRules(exit)
}
