// Package dns follows the answers that Pods have received from trusted resolvers, for policies with domain names
// (invariant 8). It sees them at the client, and not through the switch. For each address there are three periods:
//
//	answer ├── must be allowed ──┤ may be allowed ──────────┤ must be denied
//	                     TTL, or minDomainTTL      the agent has had time to notice that
package dns

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/internal/invariant"
	"towtank/internal/invariant/history"
	"towtank/internal/invariant/policy"
	"towtank/internal/invariant/trials"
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

// Checker follows the answers of one world. It implements policy.Answers.
type Checker struct {
	world    *sim.World
	cluster  *history.Cluster
	trials   *trials.Sender
	judge    *invariant.Judge
	policies *policy.Checker

	answers []*answer
	// received has all that each sandbox has received, and the longest TTL in that.
	received map[*host.Netns]answerSummary
	// everTrusted has the ClusterIPs that any node may have taken for a resolver's.
	everTrusted map[netip.Addr]bool
	// connectedAtSettle has the nodes that were calm after the last settle, and settledAt is the world's last event then.
	connectedAtSettle map[*sim.Node]bool
	settledAt         uint64
	// judgingFirstPacket is set while a probe is judged that has waited for the flows.
	judgingFirstPacket bool
	ignoreDoubts       bool

	// edits numbers the changes in the API. lastEdit is the last one that may concern any answer.
	edits, lastEdit int
	podEdits        map[string]int
	baselines       map[*sim.Node]baseline
	starts          map[*sim.Node]agentStart
}

// New returns a checker, and makes it the source of answers for the policies.
func New(c *history.Cluster, s *trials.Sender, j *invariant.Judge, p *policy.Checker) *Checker {
	checker := &Checker{world: c.World, cluster: c, trials: s, judge: j, policies: p,
		received: map[*host.Netns]answerSummary{}, everTrusted: map[netip.Addr]bool{}, connectedAtSettle: map[*sim.Node]bool{},
		podEdits: map[string]int{}, baselines: map[*sim.Node]baseline{}, starts: map[*sim.Node]agentStart{}}
	p.Answers = checker
	return checker
}

// BeforeTold notes an event that an agent is about to receive.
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

// AfterSettle notes which nodes are calm.
func (c *Checker) AfterSettle() {
	c.settledAt = c.world.Events()
	hands := c.handVersionSum()
	for _, n := range c.world.Nodes() {
		c.Follow(n)
		c.connectedAtSettle[n] = c.cluster.Calm(n)
		if c.connectedAtSettle[n] {
			c.baselines[n] = baseline{c.edits, n.Life(), n.Effects(), hands}
		}
	}
}

// handVersionSum grows whenever any node is changed by hand.
func (c *Checker) handVersionSum() (sum int) {
	for _, n := range c.world.Nodes() {
		sum += n.HandVersion()
	}
	return sum
}
