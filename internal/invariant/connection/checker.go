// Package connection checks what new connections experience: to Services (invariant 5), to the outside (3 and 4), to
// Pods (7), and between tenants (12). A lost connection is excused only by the place where its last packet ended.
package connection

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"towtank/internal/invariant"
	"towtank/internal/invariant/history"
	"towtank/internal/invariant/policy"
	"towtank/internal/invariant/trials"
	"towtank/internal/journey"
	"towtank/internal/netpol"
	"towtank/sim"
	"towtank/sim/packet"
)

var (
	egressRule = invariant.NewRule(3, "egress-delivery",
		"A Pod's connection to the outside arrives, from the holder of its Egress IP. Without a holder it is dropped.")
	pathRule = invariant.NewRule(3, "tunnel-path",
		"A tunnel packet goes straight to the node that has its destination address.")
	sourceRule = invariant.NewRule(4, "egress-source",
		"A Pod's connection reaches the outside from its Egress IP, or from its node's address if it has no Egress.")
	flushRule = invariant.NewRule(4, "flushed-flows",
		"An open UDP, SCTP or ICMP flow leaves the cluster with the address that a new one would have.")
	serviceRule = invariant.NewRule(5, "service",
		"A connection to a Service reaches an eligible endpoint with the right source, or is rejected or dropped.")
	stickyRule = invariant.NewRule(5, "same-endpoint",
		"A client under session affinity, and an open UDP exchange, keep an endpoint that stays ready.")
	errorRule = invariant.NewRule(5, "icmp-error",
		"A client's ICMP error reaches the endpoint whose reply it quotes.")
	directRule = invariant.NewRule(5, "dsr-source",
		"With direct server return, the endpoint sees the address of the external client.")
	podRule = invariant.NewRule(7, "pod-delivery",
		"Pods and nodes reach every Pod, and all clients reach a host port.")
	segmentRule = invariant.NewRule(7, "segment",
		"Two secondary interfaces reach each other if and only if they have the same VLAN and uplink.")
	tenantRule = invariant.NewRule(12, "tenants",
		"A Pod's connection has the result that follows from the objects of its own one or two namespaces.")
)

// The reasons for which these rules cannot judge a connection.
const (
	tooLarge     invariant.Reason = "larger-than-mtu"
	unknownEntry invariant.Reason = "entry-node-unknown"
	moving       invariant.Reason = "addresses-may-move"
)

// Checker checks the connections of one world.
type Checker struct {
	// Thorough is for generated scenarios. It has the source of all their connections checked, and requires replies
	// from external hosts, whose routes a scenario that is written by hand may have taken away.
	Thorough bool

	world    *sim.World
	cluster  *history.Cluster
	trials   *trials.Sender
	judge    *invariant.Judge
	policies *policy.Checker

	rotation, dialCount int      // rotate through the Pods and the dials that can be tried
	pods                []string // that ran podsAge calls of anyPod ago
	podsAge             int
	trialCredit         int // see affordsTrial
	exchanges           map[exchangeKey]exchange
	// lastReplies has the endpoint that last answered each UDP or SCTP flow with a fixed source port.
	lastReplies map[exchangeKey]lastReply
}

// New returns a checker.
func New(c *history.Cluster, s *trials.Sender, j *invariant.Judge, p *policy.Checker) *Checker {
	return &Checker{world: c.World, cluster: c, trials: s, judge: j, policies: p,
		exchanges: map[exchangeKey]exchange{}, lastReplies: map[exchangeKey]lastReply{}}
}

// AfterSettle tries some of the connections that settled nodes could have.
func (c *Checker) AfterSettle() {
	c.checkFlushedFlows()
	c.tryEgress()
	c.tryServices()
	c.Tenants()
}

// Attempt is an observed connection, with what the exemptions need to find the cause of a failure.
type Attempt struct {
	trials.Observation
	// retried is set, and nothing else, for the first packet of a connection whose retransmission has passed.
	retried bool
	// thorough is Checker.Thorough.
	thorough bool
	// dial is nil unless the connection is to a Service.
	dial     *Dial
	way      netpol.Way
	cluster  *history.Cluster
	policies *policy.Checker
}

func (c *Checker) attempt(o trials.Observation) *Attempt {
	return &Attempt{Observation: o, way: policy.WayOf(o.Flow), cluster: c.cluster, policies: c.policies,
		thorough: c.Thorough}
}

// destination returns the endpoint that was chosen for the connection, or else what was dialled.
func (a *Attempt) destination() netip.AddrPort { return cmp.Or(a.Journey.Endpoint(), a.way.Dialled) }

// String names the connection.
func (a *Attempt) String() string {
	return fmt.Sprintf("%s -> %s/%s", a.Flow.From.Name, a.way.Dialled, packet.ProtoName(a.Flow.Proto))
}

// decide applies a check to an attempt, which has the wrong result unless failure is nil. It reports whether the
// attempt has passed strictly. A drop by policies is not wrong here: the rules for policies judge it.
func (c *Checker) decide(check invariant.Check[*Attempt], a *Attempt, failure *invariant.Failure) bool {
	if a.Result.Verdict == sim.Drop && a.Result.Denied != nil {
		c.policies.Denied(&a.Observation, &a.way)
		failure = nil
	}
	if failure != nil {
		failure.Flow = &a.Flow
		failure.Detail += "\n  path: " + a.Journey.String()
	} else if a.Retries > 0 {
		lost := invariant.Failf(a.Journey.Start, "%s: its first packet is lost for lack of a tunnel neighbour", a)
		check.Decide(c.judge, &Attempt{retried: true}, lost)
		return true
	}
	return check.Decide(c.judge, a, failure)
}

// judgeTunnelHops applies the rules that hold for a connection whatever it was meant to reach.
func (c *Checker) judgeTunnelHops(a *Attempt) {
	for _, hop := range a.Journey.Hops {
		if hop.Tunnel {
			c.judgeHop(a, hop)
		}
	}
}

// judgeHop checks that a tunnel packet was sent to the one working node that has its destination address.
func (c *Checker) judgeHop(a *Attempt, hop journey.Hop) {
	from := c.world.Node(hop.From)
	if from == nil {
		return
	}
	if c.cluster.StateOf(from) == history.Faulty || !from.Idle() {
		c.judge.Skip(pathRule, invariant.Unsettled)
		return
	}
	if !c.cluster.IsTransport(hop.Dst) && !c.cluster.AnnouncementsArrived() {
		c.judge.Skip(pathRule, moving)
		return
	}
	owners := slices.DeleteFunc(c.world.Holders(hop.Dst), func(name string) bool {
		return c.cluster.StateOf(c.world.Node(name)) == history.Faulty || !c.world.Reachable(hop.From, name)
	})
	if len(owners) != 1 || c.world.Node(hop.To) == nil {
		c.judge.Skip(pathRule, invariant.Unsettled)
		return
	}
	var failure *invariant.Failure
	if hop.To != owners[0] {
		failure = invariant.Failf(hop.From, "%s: its tunnel packet for %s goes to %s, though %s has that address", a,
			hop.Dst, hop.To, owners[0])
		failure.Flow, failure.Cause = &a.Flow, hop.Dst.String()
	}
	pathCheck.Decide(c.judge, tunnelHop{c.cluster, hop}, failure)
}
