// Package history records what each node of a simulated cluster has received, and says what state it is in. The rules
// take their expectations from it, because a node can only act on what it has received.
package history

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/internal/invariant"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

// Cluster is the history of one world. It implements invariant.Cluster.
type Cluster struct {
	World   *sim.World
	Options *reference.Options
	// BeforeEgressChange, if set, is called before a node receives something that can change how its Pods leave.
	BeforeEgressChange func(*sim.Node)

	logs       map[string]*eventLog // by node
	pods       runningPods
	balancers  map[string]bool // external hosts that have been load balancers since all nodes were quiet
	everPooled map[string]bool // addresses that an IPPool has ever given to a Pod
	// trustedCommandCount has how many had been typed on each node when it was last seen to forward.
	trustedCommandCount map[*sim.Node]int
	// lossyUntil is when neighbour tables have recovered from the last lossy link.
	lossyUntil time.Duration
	lossy      bool
}

// New returns the history of a world. The caller passes the world's events to it.
func New(w *sim.World) *Cluster {
	return &Cluster{World: w, Options: optionsOf(w), logs: map[string]*eventLog{}, balancers: map[string]bool{},
		everPooled: map[string]bool{}, trustedCommandCount: map[*sim.Node]int{}}
}

func optionsOf(w *sim.World) *reference.Options {
	o := w.Options()
	r := &reference.Options{
		ProxyAll: !o.NoProxyAll, ProxyLoadBalancerIPs: !o.NoProxyLoadBalancers, SkipServices: o.SkipServices,
		NodePortAddresses: o.NodePortAddresses, ExceptCIDRs: o.ExceptCIDRs,
		MaxEgressIPsPerNode: max(o.MaxEgressIPsPerNode, 0),
		Tunnelled:           o.Traffic == "encap", DSR: o.LoadBalancerMode == "dsr",
		MostAddresses: o.Thresholds.StandIns, NoFailback: o.NoFailback, StrictEgress: o.StrictEgress,
	}
	for _, p := range o.ServiceCIDRs {
		if (p.Addr().Is6() && o.V6) || (!p.Addr().Is6() && o.V4) {
			r.ServiceCIDRs = append(r.ServiceCIDRs, p)
		}
	}
	return r
}

// View returns what a node has received so far, as the reference model reads it.
func (c *Cluster) View(n *sim.Node) *reference.View { return c.viewOf(n.Name(), n.Told()) }

func (c *Cluster) viewOf(node string, t sim.Told) *reference.View {
	v := &reference.View{
		Node: node, Options: c.Options, Services: t.Services, Slices: t.Slices, Nodes: t.Nodes, Pods: t.Pods,
		Namespaces: t.Namespaces,
		Egresses:   t.Egresses, Pools: t.Pools, IPPools: t.IPPools, Alive: t.Alive, Unready: len(t.Readiness) > 0,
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

// usesEgressGroups reports whether agents read EgressGroups in place of selectors.
func (c *Cluster) usesEgressGroups() bool { return c.World.Options().Membership == "egressgroup" }

// State says how far a node can be expected to follow what it has received.
type State int

// The states, each better than the one before. A partition from other nodes changes none of them.
const (
	Faulty   State = iota // its agent or switch is down, or a fault is in force
	Detached              // it cannot reach the API server
	Working               // it has unfinished work, or has not read all lists yet
	Settled
)

// StateOf returns the state of a node.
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

// Settled reports whether a node is in that state.
func (c *Cluster) Settled(n *sim.Node) bool { return c.StateOf(n) == Settled }

// Calm reports whether a node is settled, and reaches all other nodes.
func (c *Cluster) Calm(n *sim.Node) bool { return c.Settled(n) && n.Unquiet() == "" }

// Trusted reports whether a node has been seen to forward since the last command was typed on it.
func (c *Cluster) Trusted(n *sim.Node) bool { return c.trustedCommandCount[n] == n.Commands() }

// Trust notes that a node has been seen to forward.
func (c *Cluster) Trust(n *sim.Node) { c.trustedCommandCount[n] = n.Commands() }

// announcementInterval is how often a holder repeats its announcement, with a margin.
const announcementInterval = 65 * time.Second

// AfterStep notes what a step of the scenario has done to the network.
func (c *Cluster) AfterStep() {
	if c.lossy || c.World.Lossy() {
		c.lossy, c.lossyUntil = c.World.Lossy(), c.World.Now()+announcementInterval
	}
}

// AnnouncementsArrived reports whether every machine has had the time to learn where each address is.
func (c *Cluster) AnnouncementsArrived() bool {
	return c.World.GossipSettled() && c.World.NetworkSettled() && !c.World.Lossy() && c.World.Now() >= c.lossyUntil
}

// API implements invariant.Cluster.
func (c *Cluster) API(f func(k *kube.Cluster)) { f(c.World.Kube) }

// Told implements invariant.Cluster.
func (c *Cluster) Told(node string) *reference.View { return c.View(c.World.Node(node)) }

// Holders implements invariant.Cluster.
func (c *Cluster) Holders(ip netip.Addr) []string { return c.World.Holders(ip) }

// State implements invariant.Cluster.
func (c *Cluster) State() []invariant.NodeState {
	var out []invariant.NodeState
	for _, n := range c.World.Nodes() {
		out = append(out,
			invariant.NodeState{Name: n.Name(), Unquiet: n.Unquiet(), UnquietHost: n.UnquietHost(), Off: !n.Up()})
	}
	return out
}

// MembersSettled implements invariant.Cluster.
func (c *Cluster) MembersSettled() bool { return c.World.GossipSettled() }

// GroupsKept implements invariant.Cluster.
func (c *Cluster) GroupsKept() bool { return c.usesEgressGroups() && c.World.Controller().Unquiet() == "" }

// AgentHasPut reports whether a node has an address that its agent has configured.
func AgentHasPut(n *sim.Node, a netip.Addr) bool {
	return n.Netns().HasAddress(a) && slices.ContainsFunc(n.Netns().Dump(), func(o datapath.Object) bool {
		ours, ok := o.(host.Address)
		return ok && ours.Prefix.Addr() == a
	})
}
