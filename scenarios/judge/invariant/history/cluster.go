// Package history records the objects that each node of a simulated cluster has received, and reports how far each node
// has applied them. The rules derive their expectations from this record, because a node can only act on the objects
// that it has received. Start with Cluster, Cluster.View and Cluster.Ever.
//
// Package invariant defines the common terms, such as view, fault and card. This package adds these:
//   - An agent is idle if its watches have synced, and it has nothing left to compute or write.
//   - The way of a pool address on a node is the card, the VLAN and the router by which its traffic leaves.
package history

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

// Cluster tracks the nodes and Pods of one simulated world, and the objects that each node has received. It implements
// invariant.Cluster.
type Cluster struct {
	World   *sim.World
	Options *reference.Options
	// BeforeEgressChange, if set, is called before a node receives an event that can change the source address with
	// which its Pods' connections leave the cluster.
	BeforeEgressChange func(*sim.Node)

	logs       map[string]*eventLog // by node name
	pods       runningPods
	balancers  map[string]bool // external hosts that have been load balancers since all nodes were quiet
	everPooled map[string]bool // addresses that an IPPool has ever given to a Pod
	// trustedCommandCount holds each node's sim.Node.Commands at the time when the node was last seen to forward
	// packets.
	trustedCommandCount map[*sim.Node]int
	// lossyUntil is the time by which neighbour tables have recovered from the last lossy link.
	lossyUntil time.Duration
	lossy      bool
	faults     faultHistory
}

// New returns a Cluster that tracks the simulated cluster w. The caller must keep it up to date by calling its methods
// BeforeTold, ObjectChanged, AfterStep and AfterSettle.
func New(w *sim.World) *Cluster {
	return &Cluster{World: w, Options: optionsOf(w), logs: map[string]*eventLog{}, balancers: map[string]bool{},
		everPooled: map[string]bool{}, trustedCommandCount: map[*sim.Node]int{},
		faults: faultHistory{byNode: map[*sim.Node]*nodeFaults{}}}
}

func optionsOf(w *sim.World) *reference.Options {
	o := w.Options()
	r := ReferenceOptions(&o.Settings, o.V4, o.V6)
	r.MostAddresses = o.Thresholds.StandIns
	return r
}

// ReferenceOptions returns the options of the reference model for a cluster with the given settings and IP families.
func ReferenceOptions(s *config.Settings, v4, v6 bool) *reference.Options {
	r := &reference.Options{Settings: *s}
	r.ServiceCIDRs = nil
	for _, p := range s.ServiceCIDRs {
		if (p.Addr().Is6() && v6) || (p.Addr().Is4() && v4) {
			r.ServiceCIDRs = append(r.ServiceCIDRs, p)
		}
	}
	return r
}

// View returns the objects that node n has received so far, in the form that the reference model reads.
func (c *Cluster) View(n *sim.Node) *reference.View { return c.viewOf(n.Name(), n.Told()) }

func (c *Cluster) viewOf(node string, t sim.Told) *reference.View {
	v := &reference.View{
		Node: node, Options: c.Options, Services: t.Services, Slices: t.Slices, Nodes: t.Nodes, Pods: t.Pods,
		Namespaces: t.Namespaces,
		Egresses:   t.Egresses, Pools: t.Pools, IPPools: t.IPPools, Alive: t.Alive, Unready: len(t.Readiness) > 0,
		Claimed: t.Claimed,
	}
	for name, r := range t.Readiness { //determinism:ignore it is a set
		if r == boundary.Unable {
			v.Unable = append(v.Unable, name)
		}
	}
	if c.usesEgressGroups() {
		v.Groups = t.Groups
	}
	return v
}

// usesEgressGroups reports whether agents read the Pods of an Egress from EgressGroups instead of evaluating selectors.
func (c *Cluster) usesEgressGroups() bool {
	return c.World.Options().Membership == config.MembershipGroups
}

// State indicates whether a node should have applied all Kubernetes objects that it has received (Settled), and if not,
// why.
type State int

// The values of State, from the least healthy node to the most healthy. A partition from other nodes does not affect a
// node's State.
const (
	Faulty   State = iota // the agent or the switch is down, or another fault is active
	Detached              // the node cannot reach the API server
	Working               // the agent has unfinished work, or its watches have not synced
	Settled
)

// StateOf returns Settled if node n should have applied all Kubernetes objects that it has received. Otherwise it
// returns the reason why the node may be behind: Faulty, Detached or Working.
func (c *Cluster) StateOf(n *sim.Node) State {
	switch {
	case n.Faulty():
		return Faulty
	case !c.World.Reachable(n.Name(), "api"):
		return Detached
	case !n.Idle() || !n.Informed() || !n.Heard():
		return Working
	}
	return Settled
}

// Settled reports whether node n has no fault, reaches the API server, and has no unfinished work.
func (c *Cluster) Settled(n *sim.Node) bool { return c.StateOf(n) == Settled }

// SettledAndConnected reports whether node n has no fault, has no unfinished work, and reaches the API server and all
// other nodes.
func (c *Cluster) SettledAndConnected(n *sim.Node) bool { return c.Settled(n) && n.Unquiet() == "" }

// Trusted reports whether node n can be expected to forward packets. A shell command of the scenario may break a node
// on purpose. Trusted therefore returns true only if the scenario has run no command on the node, or if Trust was
// called for the node after the last command.
func (c *Cluster) Trusted(n *sim.Node) bool { return c.trustedCommandCount[n] == n.Commands() }

// Trust records that node n still forwards packets, despite the shell commands that the scenario has run on it so far.
// The method Trusted then returns true for the node until the scenario runs another command there.
func (c *Cluster) Trust(n *sim.Node) { c.trustedCommandCount[n] = n.Commands() }

// announcementInterval is the interval at which a node repeats the ARP or NDP announcement of an address that it holds,
// plus a margin.
const announcementInterval = 65 * time.Second

// AfterStep must be called after each step of a scenario. It tracks when faults begin and end, and which agents have
// finished their work.
func (c *Cluster) AfterStep() {
	c.RecordFaults()
	for _, n := range c.World.Nodes() {
		c.forgetIfIdle(n)
	}
	if c.lossy || c.World.Lossy() {
		c.lossy, c.lossyUntil = c.World.Lossy(), c.World.Now()+announcementInterval
	}
}

// AnnouncementsArrived reports whether every machine has had time to learn which node holds each address: gossip and
// neighbour tables have converged, and no link has been lossy for announcementInterval.
func (c *Cluster) AnnouncementsArrived() bool {
	return c.World.GossipSettled() && c.World.NetworkSettled() && !c.World.Lossy() && c.World.Now() >= c.lossyUntil
}

// API calls the function f with the simulated API server. It implements invariant.Cluster.
func (c *Cluster) API(f func(k *kube.Cluster)) { f(c.World.Kube) }

// Told returns the Kubernetes objects that the agent of the named node has received. It implements invariant.Cluster.
func (c *Cluster) Told(node string) *reference.View { return c.View(c.World.Node(node)) }

// Holders returns the names of the nodes that are up and have the address ip. It implements invariant.Cluster.
func (c *Cluster) Holders(ip netip.Addr) []string { return c.World.Holders(ip) }

// State returns, for each node, whether it is powered off, has a fault or is partitioned. It implements
// invariant.Cluster.
func (c *Cluster) State() []invariant.NodeState {
	var out []invariant.NodeState
	for _, n := range c.World.Nodes() {
		out = append(out,
			invariant.NodeState{Name: n.Name(), Unquiet: n.Unquiet(), UnquietHost: n.UnquietHost(), Off: !n.Up()})
	}
	return out
}

// MembersSettled reports whether gossip has had enough time to agree on which nodes are alive. It implements
// invariant.Cluster.
func (c *Cluster) MembersSettled() bool { return c.World.GossipSettled() }

// GroupsKept reports whether agents read the Pods of an Egress from EgressGroups, and the controller that maintains
// these groups is running and has no fault. It implements invariant.Cluster.
func (c *Cluster) GroupsKept() bool {
	return c.usesEgressGroups() && c.World.Controller().Unquiet() == ""
}

// AgentConfigured reports whether node n has the address a, and the node's agent has configured it. It returns false
// for an address that other software has added.
func AgentConfigured(n *sim.Node, a netip.Addr) bool { return len(AgentLinks(n, a)) > 0 }
