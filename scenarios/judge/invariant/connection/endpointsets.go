package connection

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/datapath/modes"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// This file checks the rule endpoint-set. One connection shows only that a node uses some eligible endpoint, so this
// rule opens a connection for each choice that the switch has.

var endpointSetRule = invariant.NewRule(5, "endpoint-set",
	"New connections to a Service can reach all its eligible endpoints, and no others.")

const (
	// setsPerSettle is the maximum number of sets of endpoints that are compared in one round of test connections.
	setsPerSettle = 8
	// maxComparedEndpoints is the size of the largest set that is compared. Each endpoint costs a connection.
	maxComparedEndpoints = 64

	tooManyEndpoints invariant.Reason = "too-many-endpoints"
	chosenByPort     invariant.Reason = "chosen-by-port"
	// With direct server return, the node that serves a client may have a session for it that the dialled node lacks.
	sessionElsewhere invariant.Reason = "session-elsewhere"
)

// frontendKey identifies the connections that share a set of endpoints.
type frontendKey struct {
	decider *sim.Node
	at      netip.AddrPort
	proto   uint8
	client  reference.ClientKind
}

// choice is a connection to a Service for which a node has several endpoints to choose from.
type choice struct {
	plan plan
	dial *Dial
}

func (ch *choice) key() frontendKey {
	return frontendKey{ch.plan.decider, ch.plan.At, ch.plan.Proto, ch.plan.client.Kind}
}

// version returns a text that changes whenever the node must write the endpoints again.
func (ch *choice) version() string {
	answer, n := ch.dial.Answer, ch.plan.decider
	return fmt.Sprint(answer.Backends, answer.Sticky, answer.Local, answer.Direct, n.Life(), n.HandVersion())
}

// noteChoice queues the connection p for checkEndpointSets, if d expects several endpoints that have not been compared
// yet. The caller must have seen the connection reach one of them.
func (c *Checker) noteChoice(p *plan, d *Dial) {
	ch := choice{*p, d}
	if len(d.Answer.Backends) < 2 || len(c.choices) == setsPerSettle || c.comparedSets[ch.key()] == ch.version() {
		return
	}
	if !slices.ContainsFunc(c.choices, func(queued choice) bool { return queued.key() == ch.key() }) {
		c.choices = append(c.choices, ch)
	}
}

// checkEndpointSets judges the connections that noteChoice has queued. It must not be called during a Peek.
func (c *Checker) checkEndpointSets() {
	for i := range c.choices {
		c.judge.Record(endpointSetRule, c.judgeEndpointSet(&c.choices[i]))
	}
	c.choices = nil
}

func (c *Checker) judgeEndpointSet(ch *choice) invariant.Verdict {
	p, answer := &ch.plan, ch.dial.Answer
	if !c.cluster.Settled(p.decider) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	if why := c.whySetIsUnknown(ch); why != "" {
		c.comparedSets[ch.key()] = ch.version()
		return invariant.NotJudged(why)
	}
	flow := p.flow()
	branches, err := c.trials.Branches(flow)
	if err != nil {
		return trials.SendFailed(err)
	}
	var reached []netip.AddrPort
	for _, b := range branches {
		endpoint := c.endpointOf(ch, &b)
		switch {
		case answer.Sticky && !b.Chosen:
			return invariant.PassBecause("client-has-a-session")
		case !endpoint.IsValid():
			return invariant.NotJudged(invariant.NoAnswer)
		}
		reached = append(reached, endpoint)
	}
	c.comparedSets[ch.key()] = ch.version()
	reached = sortedSet(reached)
	want := sortedSet(answer.Backends)
	if slices.Equal(reached, want) {
		return invariant.Decide(nil)
	}
	failure := invariant.Failf(p.decider.Name(), "%s: the node chooses among %v, though it must use each eligible "+
		"endpoint: %s has %v", c.attempt(trials.Observation{Flow: flow}), reached, answer.Why, want)
	failure.Flow = &flow
	failure.Model = answer.Model
	return invariant.Decide(failure)
}

// whySetIsUnknown returns the reason why the endpoints of the connection cannot be compared with the reference model,
// or "" if they can.
func (c *Checker) whySetIsUnknown(ch *choice) invariant.Reason {
	p, answer := &ch.plan, ch.dial.Answer
	switch {
	case len(answer.Backends) > maxComparedEndpoints:
		return tooManyEndpoints
	case p.decider.Process() != nil && (p.client.Kind != reference.LocalPod || p.Node != ""):
		return otherProxy
	case answer.Nested, ch.dial.alternative != nil, answer.Contested:
		return invariant.NoExpectation // The model lists the endpoints of several possible paths.
	case answer.Sticky && ch.isDirect():
		return sessionElsewhere
	case c.picksNodeByClient(ch):
		return chosenByPort
	}
	return ""
}

// endpointOf returns the endpoint that the branch b of the connection has been sent to. The result is invalid if the
// packet was lost before that became visible.
func (c *Checker) endpointOf(ch *choice, b *sim.Branch) netip.AddrPort {
	if b.Endpoint != ch.plan.At && !invariant.Unroutable(b.Endpoint.Addr()) {
		return b.Endpoint
	}
	// With direct server return, a Pod may receive the connection on the dialled address.
	for _, endpoint := range ch.dial.Answer.Backends {
		if b.Backend != "" && c.cluster.PodAt(endpoint.Addr()) == b.Backend {
			return endpoint
		}
	}
	return netip.AddrPort{}
}

// picksNodeByClient reports whether the client's address and port decide which node serves the connection, so that one
// client and port cannot show all nodes. Direct server return does so for TCP on the kernel datapath.
func (c *Checker) picksNodeByClient(ch *choice) bool {
	return ch.isDirect() && ch.plan.Proto == packet.ProtoTCP && c.world.Options().Datapath == modes.KernelDatapath
}

// isDirect reports whether the dialled node only chooses another node, which then chooses the endpoint.
func (ch *choice) isDirect() bool {
	answer := ch.dial.Answer
	return answer.Direct && !answer.Local && !ch.plan.Inner && ch.plan.client.Kind == reference.Outside
}

func sortedSet(endpoints []netip.AddrPort) []netip.AddrPort {
	return slices.Compact(slices.SortedFunc(slices.Values(endpoints), netip.AddrPort.Compare))
}
