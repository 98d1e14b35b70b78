// Package connection checks the results of new connections: to Services (invariant 5), to external hosts (3 and 4), to
// Pods (7), and whether unrelated namespaces affect them (12). An exemption may excuse a lost connection, but only on
// the basis of where its last packet ended. Start with Checker.AfterSettle and Checker.Probed.
//
// Package invariant defines the common terms, such as probe, journey and holder. This package adds these:
//   - A target is an address and port that a client dials in order to reach a Service.
//   - The decider of a connection to a Service is the node that chooses the endpoint.
//   - A chain arises when an endpoint of one Service is the address of another Service.
//   - A skipped Service is one that the agents must leave to another proxy, such as kube-proxy.
//   - A guaranteed address is a pool address that must work although some node has a fault, because the deadline has
//     passed and a healthy node could hold the address.
//   - A standing flow is a stream of a generated scenario that sends all its packets on one connection.
package connection

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/journey"
	"towtank/sim/netpol"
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
		"A client under session affinity keeps an endpoint that stays ready. An open UDP exchange keeps an endpoint "+
			"that serves, even while its Pod terminates.")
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

// The reasons for which the rules of this package may skip a connection instead of judging it.
const (
	tooLarge     invariant.Reason = "larger-than-mtu"
	unknownEntry invariant.Reason = "entry-node-unknown"
	moving       invariant.Reason = "addresses-may-move"
	changed      invariant.Reason = "objects-changed"
	otherProxy   invariant.Reason = "other-proxy"
)

// Checker checks the results of connections in one simulated cluster. It checks the probes that the scenario sends, and
// also opens test connections of its own, called trials.
type Checker struct {
	// Thorough enables stricter checks for generated scenarios. The source address of every connection is checked, and
	// replies from external hosts must arrive. A handwritten scenario may have removed the routes for these replies.
	Thorough bool

	world    *sim.World
	cluster  *history.Cluster
	trials   *trials.Sender
	judge    *invariant.Judge
	policies *policy.Checker

	rotation, dialCount int      // counters that vary the Pods and Services that are tried
	pods                []string // the running Pods, as listed podsAge calls of nextPod ago
	podsAge             int
	trialCredit         int                 // see affordsTrial
	balancerCount       int                 // varies the load-balancer IPs that are tried
	skippedCount        int                 // varies the connections to skipped Services
	guaranteed          map[netip.Addr]bool // see Guarantee
	exchanges           map[exchangeKey]exchange
	// affinityTimeouts describes each Service, by namespace/name, that has ever had session affinity.
	affinityTimeouts map[string]time.Duration
	// lastReplies holds the endpoint that last replied to each UDP or SCTP flow with a fixed source port.
	lastReplies map[exchangeKey]lastReply
	// workingConnections holds the standing TCP connections that worked at the last check.
	workingConnections map[*sim.Conn]workingConnection
	typedLosses        typedCommandLosses
	// choices are the connections that wait for checkEndpointSets. comparedSets holds the version of each set of
	// endpoints that needs no further comparison.
	choices      []choice
	comparedSets map[frontendKey]string
	// podVersions tracks the changes of each Pod, by namespace/name.
	podVersions map[string]podVersion
}

// New returns a Checker that reports to j.
func New(c *history.Cluster, s *trials.Sender, j *invariant.Judge, p *policy.Checker) *Checker {
	return &Checker{world: c.World, cluster: c, trials: s, judge: j, policies: p,
		exchanges: map[exchangeKey]exchange{}, lastReplies: map[exchangeKey]lastReply{},
		affinityTimeouts: map[string]time.Duration{}, typedLosses: typedCommandLosses{},
		comparedSets: map[frontendKey]string{}, podVersions: map[string]podVersion{}}
}

// AfterSettle must be called after the cluster has settled. It checks the flows that are still open. It then tests
// a sample of new connections: to external hosts, to Services, and for the isolation of namespaces.
func (c *Checker) AfterSettle() {
	c.checkFlushedFlows()
	c.checkStandingFlows()
	c.tryEgress()
	c.tryServices()
	c.trySkippedServices()
	c.CheckTenants()
}

// Attempt is a connection and its observed result, together with the cluster state that is needed to find the cause of
// a failure.
type Attempt struct {
	trials.Observation
	// retried marks an Attempt that stands for a lost first packet whose retransmission has passed. All other fields
	// are empty then.
	retried bool
	// thorough and typedLosses are from the Checker.
	thorough    bool
	typedLosses typedCommandLosses
	// guaranteed holds the addresses from pools that must work although a fault lasts.
	guaranteed map[netip.Addr]bool
	// dial is nil unless the connection is to a Service.
	dial     *Dial
	way      netpol.Path
	cluster  *history.Cluster
	policies *policy.Checker
}

func (c *Checker) attempt(o trials.Observation) *Attempt {
	return &Attempt{Observation: o, way: policy.PathOf(o.Flow), cluster: c.cluster, policies: c.policies,
		thorough: c.Thorough, typedLosses: c.typedLosses,
		guaranteed: c.guaranteed}
}

// destination returns the Service endpoint that was chosen for the connection, or the dialled address if there is none.
func (a *Attempt) destination() netip.AddrPort { return cmp.Or(a.Journey.Endpoint(), a.way.Dialled) }

// String describes the connection in the form "client -> address:port/protocol".
func (a *Attempt) String() string {
	return fmt.Sprintf("%s -> %s/%s", a.Flow.From.Name, a.way.Dialled, packet.ProtoName(a.Flow.Proto))
}

// decide returns the verdict of the given check on the connection attempt a. failure describes what went wrong, and is
// nil if the attempt had the expected result. There are two special cases:
//   - If a network policy has dropped the connection, decide ignores failure. The policy checker judges the drop.
//   - If only a retransmission had the expected result, the lost first packet is the failure.
func (c *Checker) decide(check invariant.Check[*Attempt], a *Attempt, failure *invariant.Failure) invariant.Verdict {
	switch {
	case a.wasDenied():
		c.policies.Denied(&a.Observation, &a.way)
		return invariant.PassBecause("denied-by-policy")
	case failure != nil:
		failure.Flow = &a.Flow
		failure.Fate = a.fate()
		failure.Detail += "\n  path: " + a.Journey.String()
	case a.Retries > 0:
		lost := invariant.Failf(a.Journey.Start, "%s: its first packet is lost for lack of a tunnel neighbour", a)
		return check.Decide(&Attempt{retried: true}, lost)
	}
	return check.Decide(a, failure)
}

// fate describes how the connection has ended.
func (a *Attempt) fate() invariant.Fate {
	return invariant.Fate{Verdict: a.Result.Verdict, Arrived: a.Result.Arrived, Ending: a.Journey.Ending()}
}

// wasDenied reports whether a network policy has dropped the connection.
func (a *Attempt) wasDenied() bool { return a.Result.Verdict == sim.Drop && a.Result.Denied != nil }

// judgeTunnelHops checks that each tunnel packet of the connection attempt a was sent to the node that has the packet's
// outer destination address. See judgeHop for the cases that are skipped.
func (c *Checker) judgeTunnelHops(a *Attempt) {
	for _, hop := range a.Journey.Hops {
		if hop.Tunnel {
			c.judge.Record(pathRule, c.judgeHop(a, hop))
		}
	}
}

// judgeHop checks that the tunnel packet in the given hop was sent to the node that has the packet's destination
// address. It skips the check in these cases:
//   - The sender or the receiver is not a node.
//   - The sender is busy or has a fault.
//   - The address may be moving between nodes.
//   - The number of reachable nodes without a fault that have the address is not exactly one.
func (c *Checker) judgeHop(a *Attempt, hop journey.Hop) invariant.Verdict {
	from := c.world.Node(hop.From)
	if from == nil {
		return invariant.PassBecause("sender-is-no-node")
	}
	if c.cluster.StateOf(from) == history.Faulty || !from.Idle() {
		return invariant.NotJudged(invariant.Unsettled)
	}
	if !c.cluster.IsTransport(hop.Dst) && !c.cluster.AnnouncementsArrived() {
		return invariant.NotJudged(moving)
	}
	owners := slices.DeleteFunc(c.world.Holders(hop.Dst), func(name string) bool {
		return c.cluster.StateOf(c.world.Node(name)) == history.Faulty || !c.world.Reachable(hop.From, name)
	})
	if len(owners) != 1 || c.world.Node(hop.To) == nil {
		return invariant.NotJudged(invariant.Unsettled)
	}
	var failure *invariant.Failure
	if hop.To != owners[0] {
		failure = invariant.Failf(hop.From, "%s: its tunnel packet for %s goes to %s, though %s has that address", a,
			hop.Dst, hop.To, owners[0])
		failure.Flow, failure.Cause = &a.Flow, hop.Dst.String()
	}
	return pathCheck.Decide(tunnelHop{c.cluster, hop}, failure)
}
