// Package dns tracks the DNS answers that Pods have received from trusted resolvers, for policies with domain names
// (invariant 8). It observes the answers at the client, independently of the switch. Start with Checker.Answered and
// Checker.NamesOn. Each address in an answer passes through three periods:
//
//	answer ├── must be allowed ──┤ may be allowed ──────────┤ must be denied
//	                     TTL, or minDomainTTL      the agent has had time to notice the expiry
package dns

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/host"
)

var (
	copyRule = invariant.NewRule(8, "dns-trust",
		"A switch copies only the answers of trusted resolvers to its agent.")
	firstPacketRule = invariant.NewRule(8, "dns-first-packet",
		"An address from an answer of DNS is allowed from the first packet on.")
	agentPortRule = invariant.NewRule(8, "dns-agent-ports",
		"A Pod with rules for domain names cannot send TCP from the ports 224 to 239, or in fragments.")
)

// Checker tracks the DNS answers that the Pods of one simulated cluster receive. It implements policy.Answers.
//
// A resolver is trusted if the agents accept its answers for policies. A doubt is a reason why an agent may have missed
// such an answer, so that its addresses may be allowed or denied.
type Checker struct {
	world    *sim.World
	cluster  *history.Cluster
	trials   *trials.Sender
	judge    *invariant.Judge
	policies *policy.Checker

	answers []*answer
	// received summarises all answers that each sandbox has received.
	received map[*host.Netns]answerSummary
	// recentReplies holds the replies that each sandbox has received in the last second.
	recentReplies map[*host.Netns][]reply
	// everTrusted holds the ClusterIPs that any node may ever have treated as a trusted resolver.
	everTrusted map[netip.Addr]bool
	// connectedAtSettle holds the nodes that were settled and not partitioned after the last settle. settledAt is the
	// world's event counter at that time.
	connectedAtSettle map[*sim.Node]bool
	settledAt         uint64
	// judgingFirstPacket is set while Awaited judges the denial of a probe that has waited for the agent's flows.
	judgingFirstPacket bool
	ignoreDoubts       bool

	// edits counts the changes in the API server. lastEdit is the number of the last change that may affect any answer.
	edits, lastEdit int
	// podEdits holds the number of the last change of each Pod.
	podEdits  map[string]int
	baselines map[*sim.Node]baseline
	starts    map[*sim.Node]agentStart
}

// New returns a Checker that reports to j, and installs it as p.Answers.
func New(c *history.Cluster, s *trials.Sender, j *invariant.Judge, p *policy.Checker) *Checker {
	checker := &Checker{
		world: c.World, cluster: c, trials: s, judge: j, policies: p,
		received:          map[*host.Netns]answerSummary{},
		recentReplies:     map[*host.Netns][]reply{},
		everTrusted:       map[netip.Addr]bool{},
		connectedAtSettle: map[*sim.Node]bool{},
		podEdits:          map[string]int{},
		baselines:         map[*sim.Node]baseline{},
		starts:            map[*sim.Node]agentStart{},
	}
	p.Answers = checker
	return checker
}

// BeforeTold records the start time of each agent, and the ClusterIPs of the DNS resolvers that agents trust. It must
// be called before the agent of node n receives the event ev.
func (c *Checker) BeforeTold(n *sim.Node, ev any) {
	if !c.policies.Enforced() || n == c.world.Controller() {
		return
	}
	switch e := ev.(type) {
	case boundary.SyncedEvent:
		if c.starts[n].life != n.Life() {
			c.starts[n] = agentStart{n.Life(), n.Pauses(), c.world.Now()}
		}
	case boundary.ObjectEvent:
		if svc, ok := e.Object.(*corev1.Service); ok && svc != nil {
			for _, a := range c.resolverIPs(svc) {
				c.everTrusted[a] = true
			}
		}
	}
}

// AfterSettle must be called after the cluster has settled. It updates the recorded DNS answers of all nodes. For each
// node without a fault, partition or pending work, it also takes a snapshot of counters, such as the number of API
// changes. Later checks compare against the snapshot to detect changes.
func (c *Checker) AfterSettle() {
	c.settledAt = c.world.Events()
	hands := c.handVersionSum()
	for _, n := range c.world.Nodes() {
		c.Follow(n)
		c.connectedAtSettle[n] = c.cluster.SettledAndConnected(n)
		if c.connectedAtSettle[n] {
			c.baselines[n] = baseline{c.edits, n.Life(), n.Effects(), hands}
		}
	}
}

// handVersionSum returns a counter that grows whenever any node is changed by something other than its agent, such as a
// manual command or a reboot.
func (c *Checker) handVersionSum() (sum int) {
	for _, n := range c.world.Nodes() {
		sum += n.HandVersion()
	}
	return sum
}
