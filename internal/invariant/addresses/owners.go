package addresses

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/internal/invariant"
	"towtank/internal/invariant/history"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

var (
	failbackRule = invariant.NewRule(16, "no-failback",
		"No other node takes the address of a healthy holder, except its preferred node with `failback: true`.")
	resetRule = invariant.NewRule(16, "no-reset",
		"A TCP connection through a healthy holder is never reset, whatever happens to other nodes.")
)

// Owners checks that an address stays with a healthy holder. It judges only while no object has changed that could move
// the address, because it computes no placement.
type Owners struct {
	world   *sim.World
	cluster *history.Cluster
	judge   *invariant.Judge
	// stable is set if all nodes were quiet at some settle, and since then the cluster has had only those failures after
	// which one node is the rightful holder of each address.
	stable bool
	// podsUnchanged is set if no Pod, Namespace or policy has changed since then either.
	podsUnchanged bool
	owners        map[netip.Addr]*owner
	// placementInputs has what places addresses, by kind and name. Most writes leave that as it is.
	placementInputs map[string]any
	// configuredAt has when a node last configured each address, and active when each client's connection last worked.
	configuredAt map[netip.Addr]time.Duration
	lastActive   map[netip.AddrPort]time.Duration
}

// owner is the holder of an address at the last settle.
type owner struct {
	node        *sim.Node
	handVersion int
	// lastSeen is when its agent was last seen to run, and patience for how long it may be away.
	lastSeen, maxDowntime time.Duration
	// inStatus is set if the status names it, so that it can recover its claim when all agents restart.
	inStatus bool
	life     int
	open     []datapath.OpenConnection
}

// The documented times for which an agent may be away, less a margin: in general, and with strictEgress if no other
// node can take the address.
const (
	agentMargin           = 2 * time.Second
	soleCandidateDowntime = 4 * time.Minute
)

// NewOwners returns a checker.
func NewOwners(c *history.Cluster, j *invariant.Judge) *Owners {
	return &Owners{world: c.World, cluster: c, judge: j, placementInputs: map[string]any{},
		configuredAt: map[netip.Addr]time.Duration{}, lastActive: map[netip.AddrPort]time.Duration{}}
}

// AfterSettle records the holders.
func (c *Owners) AfterSettle() {
	c.forgetUnhealthy()
	if !c.world.GossipSettled() || len(c.world.Nodes()) == 0 {
		return
	}
	for range c.owners {
		c.judge.Pass(failbackRule)
	}
	busy := func(n *sim.Node) bool { return !n.Idle() }
	if invariant.Quiet(c.cluster) && !slices.ContainsFunc(c.world.Nodes(), busy) && c.cluster.AnnouncementsArrived() {
		c.stable = true
		c.podsUnchanged = true
	}
	if !c.stable || (!c.cluster.Options.NoFailback && !c.allArePreferred()) {
		return
	}
	previous := c.owners
	c.owners = map[netip.Addr]*owner{}
	for _, o := range invariant.List(c.cluster, kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		for _, a := range reference.Wishes(eg) {
			ip, err := netip.ParseAddr(a.IP)
			if err != nil || a.Pool == "" || slices.ContainsFunc(eg.Status.Conditions, isNodeCondition) {
				continue
			}
			if t := c.ownerOf(eg, ip); t != nil {
				c.owners[ip] = t
			} else if previous[ip] != nil {
				c.owners[ip] = previous[ip]
			}
		}
	}
}

// allArePreferred reports whether every address is on its preferred node, and no other address can displace it.
func (c *Owners) allArePreferred() bool {
	view := c.cluster.View(c.world.Nodes()[0])
	addresses := len(view.Schedule())
	small := func(n *sim.Node) bool { return view.Capacity(n.Name()) < addresses }
	return invariant.Quiet(c.cluster) && !slices.ContainsFunc(c.world.Nodes(), small)
}

// ownerOf returns the one connected node that has an address and runs its agent, or nil.
func (c *Owners) ownerOf(eg *v1beta1.Egress, ip netip.Addr) *owner {
	holders := slices.DeleteFunc(c.world.Holders(ip), func(name string) bool {
		n := c.world.Node(name)
		return !n.AgentRuns() || c.isIsolated(n)
	})
	if len(holders) != 1 {
		return nil
	}
	n := c.world.Node(holders[0])
	view := c.cluster.View(n)
	if n.Faulty() || !n.Idle() || !history.AgentHasPut(n, ip) || view.Nodes[n.Name()] == nil ||
		isCordoned(view.Nodes[n.Name()]) {
		return nil
	}
	t := &owner{node: n, handVersion: n.HandVersion(), life: n.Life(), lastSeen: c.world.Now(),
		maxDowntime: c.world.Options().MemberTimeout - agentMargin,
		inStatus: eg.Status.EgressNode == n.Name() || slices.ContainsFunc(eg.Status.Conditions,
			func(k v1beta1.EgressCondition) bool {
				return string(k.Type) == "Address/"+ip.String() && k.Node == n.Name()
			})}
	if c.cluster.Options.StrictEgress && invariant.Quiet(c.cluster) &&
		slices.Equal(view.Schedule()[ip].Nodes, holders) {
		t.maxDowntime = soleCandidateDowntime
	}
	if c.podsUnchanged {
		t.open = slices.DeleteFunc(n.Netns().OpenConnections(), func(e datapath.OpenConnection) bool {
			return e.Proto != packet.ProtoTCP || !e.Replied || e.Closing || e.ReplyDst.Addr() != ip ||
				!c.wouldLeaveAs(e, ip)
		})
	}
	return t
}

// wouldLeaveAs reports whether a connection is from a Pod whose new connections may have the same source.
func (c *Owners) wouldLeaveAs(e datapath.OpenConnection, ip netip.Addr) bool {
	pod := c.cluster.SourceAt(e.OrigSrc.Addr())
	return pod != nil && c.cluster.ExternalAt(e.ReplySrc.Addr()) != nil &&
		slices.Contains(c.cluster.View(pod.Node).LeavesFor(pod.Pod, e.ReplySrc.Addr()).IPs, ip)
}

// isIsolated reports whether a node reaches no other node, no external host and not the API server.
func (c *Owners) isIsolated(n *sim.Node) bool {
	w := c.world
	return !w.Reachable(n.Name(), "api") &&
		!slices.ContainsFunc(w.Nodes(), func(o *sim.Node) bool { return o != n && w.Reachable(n.Name(), o.Name()) }) &&
		!slices.ContainsFunc(w.Externals(), func(x *sim.External) bool { return w.Reachable(n.Name(), x.Name()) })
}

// isSplit reports whether two nodes are cut from each other, and each of them has good reason to go on alone.
func (c *Owners) isSplit() bool {
	nodes := c.world.Nodes()
	for i, a := range nodes {
		for _, b := range nodes[:i] {
			if !c.world.Reachable(a.Name(), b.Name()) && !c.isIsolated(a) && !c.isIsolated(b) {
				return true
			}
		}
	}
	return false
}

// AfterStep notes the failures that a step has caused.
func (c *Owners) AfterStep() {
	hasAPIFault := func(n *sim.Node) bool { return c.world.Kube.Faulted(n.Name()) }
	if c.stable && (c.world.Lossy() || slices.ContainsFunc(c.world.Nodes(), hasAPIFault) || c.isSplit()) {
		c.stable = false
		c.owners = nil
	}
	c.forgetUnhealthy()
}

func (c *Owners) forgetUnhealthy() {
	maps.DeleteFunc(c.owners, func(_ netip.Addr, t *owner) bool {
		n, now := t.node, c.world.Now()
		if now-t.lastSeen > t.maxDowntime && (!n.AgentRuns() || n.Life() != t.life) {
			return true
		}
		if n.AgentRuns() && n.Heard() {
			if n.Life() != t.life && !t.inStatus {
				return true
			}
			t.lastSeen, t.life = now, n.Life()
		}
		return !n.Up() || n.HandVersion() != t.handVersion || n.HasFault() || c.isIsolated(n) ||
			now-t.lastSeen > t.maxDowntime
	})
}

// ObjectChanged stops judging if an object has changed that decides where addresses are.
func (c *Owners) ObjectChanged(e kube.Event) {
	var inputs any
	switch o := e.Object.(type) {
	case *corev1.Node:
		inputs = []any{o.UID, o.Labels, o.Annotations["node.antrea.io/max-egress-ips"], isCordoned(o), o.Status.Addresses}
	case *v1beta1.Egress:
		inputs = []any{o.UID, o.Spec, slices.ContainsFunc(o.Status.Conditions, isNodeCondition)}
	case *v1beta1.ExternalIPPool:
		inputs = []any{o.UID, o.Spec}
	case *corev1.Pod:
		inputs = []any{o.UID, o.Labels, o.DeletionTimestamp != nil, o.Status.Phase, o.Status.PodIPs}
	}
	key := string(e.Kind) + "/" + e.Key
	if inputs != nil && e.Type != kube.Deleted && reflect.DeepEqual(c.placementInputs[key], inputs) {
		return
	}
	c.placementInputs[key] = inputs
	if inputs == nil || e.Type == kube.Deleted {
		delete(c.placementInputs, key)
	}
	switch e.Kind {
	case kube.KindNode, kube.KindEgress, kube.KindExternalIPPool:
		c.stable = false
		c.owners = nil
	case kube.KindService:
		if history.FromPool(e.Object) {
			c.servicesChanged(e, key)
		}
	case kube.KindPod, kube.KindNamespace, kube.KindEgressGroup, kube.KindIPPool:
		c.podsUnchanged = false
		for _, t := range c.owners {
			t.open = nil
		}
	}
}

// servicesChanged stops judging when a Service with an address from a pool is created or edited. It may share an
// address.
func (c *Owners) servicesChanged(e kube.Event, key string) {
	svc := e.Object.(*corev1.Service)
	ip, pool := reference.BalancerOf(svc)
	inputs := []any{ip, pool, svc.Spec}
	key += "/address"
	if !reflect.DeepEqual(c.placementInputs[key], inputs) {
		c.placementInputs[key] = inputs
		c.stable = false
		c.owners = nil
	}
}

// BeforeTold checks the changes of a node's addresses.
func (c *Owners) BeforeTold(n *sim.Node, ev any) {
	switch e := ev.(type) {
	case boundary.MembersEvent:
		// An agent that stops with leaveOnStop gives its addresses up.
		maps.DeleteFunc(c.owners, func(_ netip.Addr, t *owner) bool {
			return t.node == n && !slices.Contains(e.Alive, n.Name())
		})
	case datapath.AddressEvent:
		c.forgetUnhealthy()
		if e.Present && n.Heard() { // a new agent is first told of the addresses that its node already has
			c.configuredAt[e.Addr] = c.world.Now()
		}
		t := c.owners[e.Addr]
		switch {
		case t == nil:
		case t.node == n && !e.Present:
			delete(c.owners, e.Addr)
			c.judge.Decide(failbackRule,
				invariant.Failf(n.Name(), "it has given up %s, although it is healthy", e.Addr))
		case t.node != n && e.Present && !history.AgentHasPut(n, e.Addr):
			c.stable, c.owners = false, nil // somebody has added it by hand
		case t.node != n && e.Present && slices.Contains(t.node.Told().Alive, t.node.Name()):
			delete(c.owners, e.Addr)
			c.judge.Decide(failbackRule,
				invariant.Failf(n.Name(), "it has taken %s, although its holder %s is healthy", e.Addr, t.node.Name()))
		}
	}
}

// Frame checks that a packet of an open connection is no reset that the path of the connection has caused.
func (c *Owners) Frame(from string, p *packet.Packet) {
	if p.Proto != packet.ProtoTCP || p.Inner != nil {
		return
	}
	x, known := c.world.Exchange(p)
	opens := p.TCPFlags&packet.SYN != 0
	if opens && known && !x.Peek {
		c.lastActive[netip.AddrPortFrom(x.Src, x.SrcPort)] = c.world.Now()
	}
	if opens || len(c.owners) == 0 {
		return
	}
	c.forgetUnhealthy()
	src := netip.AddrPortFrom(p.Src, p.SrcPort)
	dst := netip.AddrPortFrom(p.Dst, p.DstPort)
	for _, ip := range slices.SortedFunc(maps.Keys(c.owners), netip.Addr.Compare) {
		t := c.owners[ip]
		for _, e := range t.open {
			toServer := src == e.ReplyDst && dst == e.ReplySrc
			fromServer := src == e.ReplySrc && known && !x.Peek && netip.AddrPortFrom(x.Src, x.SrcPort) == e.OrigSrc
			switch {
			case !toServer && !fromServer:
			case p.TCPFlags&packet.RST == 0:
				c.lastActive[e.OrigSrc] = c.world.Now()
				c.judge.Pass(resetRule)
			case toServer && c.world.Node(from) == nil: // a router forwards what a node has sent
			case toServer && from != t.node.Name(), fromServer && dst != e.ReplyDst:
				r := reset{c.cluster, e, t.node, p.Dst, c.movedSince(p.Dst, e.OrigSrc)}
				noResetCheck.Decide(c.judge, r, invariant.Failf(t.node.Name(),
					"%s has reset the connection from %s to %s, although its holder of %s is healthy", from, e.OrigSrc,
					e.OrigDst, ip))
			}
		}
	}
}
