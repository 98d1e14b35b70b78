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
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/scenarios/judge/reference/egressips"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

var (
	failbackRule = invariant.NewRule(16, "no-failback",
		"No other node takes the address of a healthy holder, except its preferred node with `failback: true`.")
	resetRule = invariant.NewRule(16, "no-reset",
		"A TCP connection through a healthy holder is never reset, whatever happens to other nodes.")
)

// Owners checks that an Egress IP stays on the node that holds it while that node is healthy. It also checks that TCP
// connections through the node are not reset (invariant 16).
//
// Owners does not compute where addresses belong. It therefore suspends its checks when an object changes that could
// move an address.
type Owners struct {
	world   *sim.World
	cluster *history.Cluster
	judge   *invariant.Judge
	// stable is set if all nodes were quiet at some settle, and every failure since then has left each address with one
	// rightful holder.
	stable bool
	// podsUnchanged is set if no Pod, Namespace, EgressGroup or IPPool has changed since that settle.
	podsUnchanged bool
	owners        map[netip.Addr]*owner
	// placementInputs holds the relevant fields of each object, by kind and name. It is used to ignore the many updates
	// that do not change these fields.
	placementInputs map[string]any
	// configuredAt holds the time at which a node last configured each address. lastActive holds the time at which the
	// connection from each client address and port last worked.
	configuredAt map[netip.Addr]time.Duration
	lastActive   map[netip.AddrPort]time.Duration
}

// owner describes the node that held an Egress IP when the cluster last settled. It also holds the state that is needed
// to tell whether that node has stayed healthy since.
type owner struct {
	node        *sim.Node
	handVersion int
	// lastSeen is when the agent was last seen running. maxDowntime is how long it may be down and still keep the
	// address.
	lastSeen, maxDowntime time.Duration
	// inStatus is set if the status of the Egress names the node, so that it can reclaim the address after all agents
	// restart.
	inStatus bool
	life     int
	open     []datapath.OpenConnection
}

// These constants set how long an agent may be down while its node must still keep an Egress IP (owner.maxDowntime).
// Both limits are slightly shorter than the documented times:
//   - Normally, the limit is sim.Options.MemberTimeout, after which other agents consider the agent dead, minus
//     agentMargin. If all traffic is tunnelled, a longer history.Cluster.AgentGrace replaces that timeout.
//   - If the setting strictEgress is on and no other node can take the address, the limit is soleCandidateDowntime.
const (
	agentMargin           = 2 * time.Second
	soleCandidateDowntime = 4 * time.Minute
)

// maxIPsAnnotation is the Node annotation that limits how many addresses from pools the node holds.
const maxIPsAnnotation = "node.antrea.io/max-egress-ips"

// NewOwners returns an Owners checker that reports to j.
func NewOwners(c *history.Cluster, j *invariant.Judge) *Owners {
	return &Owners{world: c.World, cluster: c, judge: j, placementInputs: map[string]any{},
		configuredAt: map[netip.Addr]time.Duration{}, lastActive: map[netip.AddrPort]time.Duration{}}
}

// AfterSettle counts a passed check for each tracked Egress IP, because the IP has stayed on its node. It then records
// which node holds each Egress IP from a pool, unless a fault or a recent change could still move an address. It must
// be called after the cluster has settled.
func (c *Owners) AfterSettle() {
	c.forgetUnhealthy()
	verdict := invariant.NotJudged(invariant.Unsettled)
	if c.world.GossipSettled() {
		verdict = invariant.Decide(nil)
	}
	for range c.owners {
		c.judge.Record(failbackRule, verdict)
	}
	if c.world.GossipSettled() && len(c.world.Nodes()) > 0 {
		c.recordOwners()
	}
}

// recordOwners starts to track the holder of each Egress IP from a pool. It tracks nothing while a fault or a recent
// change could still move an address.
func (c *Owners) recordOwners() {
	busy := func(n *sim.Node) bool { return !n.Idle() }
	if invariant.Quiet(c.cluster) && !slices.ContainsFunc(c.world.Nodes(), busy) && c.cluster.AnnouncementsArrived() {
		c.stable = true
		c.podsUnchanged = true
	}
	if !c.stable || (c.cluster.Options.Failback && !c.allArePreferred()) {
		return
	}
	previous := c.owners
	c.owners = map[netip.Addr]*owner{}
	schedules := map[*sim.Node]map[netip.Addr]reference.Place{}
	for _, o := range invariant.List(c.cluster, kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		for _, a := range reference.Wishes(eg) {
			ip, err := netip.ParseAddr(a.IP)
			if err != nil || a.Pool == "" || slices.ContainsFunc(eg.Status.Conditions, isNodeCondition) {
				continue
			}
			if previous[ip] == nil && c.cluster.MayBeUnaware(ip, a.Pool) {
				continue
			}
			if t := c.ownerOf(eg, ip, schedules); t != nil {
				hasStayed := previous[ip] != nil && previous[ip].node == t.node
				t.open = slices.DeleteFunc(t.open, func(e datapath.OpenConnection) bool {
					return c.mayChooseLate(e) && !(hasStayed && previous[ip].has(e))
				})
				c.owners[ip] = t
			} else if previous[ip] != nil {
				c.owners[ip] = previous[ip]
			}
		}
	}
}

// allArePreferred reports whether every address from a pool can be expected to be on the node that is the first choice
// for that address. This requires that gossip has converged and no node has a fault. The limit on Egress IPs of each
// node must also be high enough for all addresses, so that no address can displace another. No node may be backing off
// after a failed write.
func (c *Owners) allArePreferred() bool {
	view := c.cluster.View(c.world.Nodes()[0])
	addresses := len(view.Schedule())
	small := func(n *sim.Node) bool { return view.Capacity(n.Name()) < addresses }
	return invariant.Quiet(c.cluster) && !slices.ContainsFunc(c.world.Nodes(), small) &&
		!slices.ContainsFunc(c.world.Nodes(), c.cluster.MayBackOff)
}

// ownerOf returns a record of the node that holds the address ip of the Egress eg. It returns nil unless all of the
// following are true:
//   - Exactly one node has the address, not counting nodes that are cut off from the network or whose agent is down.
//   - That node has no fault and no unfinished work, and no reason to give the address up (see mayKeep).
//   - The node's own agent, rather than other software, has configured the address.
//
// schedules caches the result of reference.View.Schedule for each node.
func (c *Owners) ownerOf(
	eg *v1beta1.Egress, ip netip.Addr, schedules map[*sim.Node]map[netip.Addr]reference.Place,
) *owner {
	holders := slices.DeleteFunc(c.world.Holders(ip), func(name string) bool {
		n := c.world.Node(name)
		return !n.AgentRuns() || c.isIsolated(n)
	})
	if len(holders) != 1 {
		return nil
	}
	n := c.world.Node(holders[0])
	view := c.cluster.View(n)
	if n.Faulty() || !n.Idle() || !history.AgentConfigured(n, ip) {
		return nil
	}
	if schedules[n] == nil {
		schedules[n] = view.Schedule()
	}
	if !mayKeep(view, schedules[n], n, ip) {
		return nil
	}
	timeout := c.world.Options().MemberTimeout
	// The other agents test a node's switch in hybrid mode too.
	isTestedInHybrid := c.world.Options().TrafficMode == "hybrid" && !c.world.Options().PlainUplinks
	if c.cluster.Options.Tunnelled() || isTestedInHybrid {
		timeout = max(timeout, c.cluster.AgentGrace())
	}
	t := &owner{node: n, handVersion: n.HandVersion(), life: n.Life(), lastSeen: c.world.Now(),
		maxDowntime: timeout - agentMargin,
		inStatus: eg.Status.EgressNode == n.Name() || slices.ContainsFunc(eg.Status.Conditions,
			func(k v1beta1.EgressCondition) bool {
				return string(k.Type) == "Address/"+ip.String() && k.Node == n.Name()
			})}
	if c.cluster.Options.StrictEgress && invariant.Quiet(c.cluster) &&
		slices.Equal(schedules[n][ip].Nodes, holders) {
		t.maxDowntime = max(t.maxDowntime, soleCandidateDowntime)
	}
	if c.podsUnchanged {
		t.open = slices.DeleteFunc(n.Netns().OpenConnections(), func(e datapath.OpenConnection) bool {
			return e.Proto != packet.ProtoTCP || !e.Replied || e.Closing || e.ReplyDst.Addr() != ip ||
				!c.wouldLeaveAs(e, ip)
		})
	}
	return t
}

// mayKeep reports whether node n has no reason to give up the address ip. The node must be eligible, not be cordoned,
// have the address's card if any node does, and be within its limit of addresses. places is the result of
// view.Schedule.
func mayKeep(view *reference.View, places map[netip.Addr]reference.Place, n *sim.Node, ip netip.Addr) bool {
	if !slices.Contains(places[ip].Nodes, n.Name()) || isCordoned(view.Nodes[n.Name()]) ||
		lacksCard(view, n.Name(), ip) {
		return false
	}
	capacity := view.Capacity(n.Name())
	if len(places) <= capacity {
		return true
	}
	held := 0
	for other := range places { //determinism:ignore it is a count
		if n.Netns().Holds(other) {
			held++
		}
	}
	return held <= capacity
}

// wouldLeaveAs reports whether a new connection with the same client and server as the connection e could leave the
// cluster with the source address ip. It returns false unless the client is a Pod and the server is an external host.
func (c *Owners) wouldLeaveAs(e datapath.OpenConnection, ip netip.Addr) bool {
	pod := c.cluster.SourceAt(e.OrigSrc.Addr())
	return pod != nil && c.cluster.ExternalAt(e.ReplySrc.Addr()) != nil &&
		slices.Contains(c.cluster.View(pod.Node).LeavesFor(pod.Pod, e.ReplySrc.Addr()).IPs, ip)
}

// mayChooseLate reports whether the Pod of the connection e has several addresses to choose from, and its node has a
// fault or is cut off. After one of those addresses has moved, such a node applies the Pod's new choice only later.
func (c *Owners) mayChooseLate(e datapath.OpenConnection) bool {
	pod := c.cluster.SourceAt(e.OrigSrc.Addr())
	choices := c.cluster.View(pod.Node).LeavesFor(pod.Pod, e.ReplySrc.Addr()).IPs
	return len(choices) > 1 && c.cluster.StateOf(pod.Node) <= history.Detached
}

// has reports whether the connection e is recorded for t.
func (t *owner) has(e datapath.OpenConnection) bool {
	return slices.ContainsFunc(t.open, func(o datapath.OpenConnection) bool {
		return o.OrigSrc == e.OrigSrc && o.OrigDst == e.OrigDst
	})
}

// isIsolated reports whether a node reaches no other node, no external host and not the API server.
func (c *Owners) isIsolated(n *sim.Node) bool {
	w := c.world
	return !w.Reachable(n.Name(), "api") &&
		!slices.ContainsFunc(w.Nodes(), func(o *sim.Node) bool { return o != n && w.Reachable(n.Name(), o.Name()) }) &&
		!slices.ContainsFunc(w.Externals(), func(x *sim.External) bool { return w.Reachable(n.Name(), x.Name()) })
}

// isSplit reports whether there are two nodes that cannot reach each other, although neither is completely cut off from
// the network. Both nodes may then configure the same Egress IP.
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

// AfterStep must be called after each step of a scenario. It suspends the checks if there is packet loss, an API fault,
// or a partition that splits the cluster. It also stops tracking the addresses whose node is no longer healthy.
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
			c.cluster.MayGiveWay(n) || now-t.lastSeen > t.maxDowntime
	})
}

// ObjectChanged suspends the checks that the API event e makes unreliable, until the cluster settles again. If the
// event can move an Egress IP to another node, all checks of c are suspended. If the event can only change which Egress
// applies to a Pod, only the check for TCP resets is suspended. ObjectChanged must be called for each event in the API
// server.
func (c *Owners) ObjectChanged(e kube.Event) {
	var inputs any
	switch o := e.Object.(type) {
	case *corev1.Node:
		maxEgressIPs := o.Annotations[maxIPsAnnotation]
		isOutOfService := slices.ContainsFunc(o.Spec.Taints, func(t corev1.Taint) bool {
			return t.Key == corev1.TaintNodeOutOfService
		})
		conditions := []bool{isCordoned(o), isShuttingDown(o), isOutOfService}
		inputs = []any{o.UID, o.Labels, maxEgressIPs, conditions, underlay.Addresses(o),
			o.Annotations[subnetsAnnotation]}
	case *v1beta1.Egress:
		hasNodeCondition := slices.ContainsFunc(o.Status.Conditions, isNodeCondition)
		inputs = []any{o.UID, o.Spec, egressips.Allocations(o), hasNodeCondition}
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

// servicesChanged suspends all checks of c if the API event e adds a Service, or changes its address, pool or spec.
// Such a change matters because the Service may share its address with an Egress. The caller passes only events for
// Services that have an address from a pool. key is the Service's kind and name.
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

// BeforeTold must be called before the agent of node n receives the event ev. It reports a failure if a healthy node
// loses an Egress IP, or if another node's agent takes that IP.
func (c *Owners) BeforeTold(n *sim.Node, ev any) {
	switch e := ev.(type) {
	case boundary.MembersEvent:
		// An agent that stops with leaveOnStop gives its addresses up.
		maps.DeleteFunc(c.owners, func(_ netip.Addr, t *owner) bool {
			return t.node == n && !slices.Contains(e.Alive, n.Name())
		})
	case datapath.AddressEvent:
		c.forgetUnhealthy()
		if e.Present && n.Heard() { // a new agent first receives events for the addresses that its node already has
			c.configuredAt[e.Addr] = c.world.Now()
		}
		if t := c.owners[e.Addr]; t != nil {
			c.judge.Record(failbackRule, c.judgeAddressEvent(n, e, t))
		}
	}
}

// judgeAddressEvent checks the event e of node n, which concerns an Egress IP of the healthy holder t. It stops
// tracking an address that has moved.
func (c *Owners) judgeAddressEvent(n *sim.Node, e datapath.AddressEvent, t *owner) invariant.Verdict {
	switch {
	case (t.node == n) == e.Present:
		return invariant.PassBecause("holder-is-the-same")
	case t.node == n:
		delete(c.owners, e.Addr)
		return invariant.Decide(invariant.Failf(n.Name(), "it has given up %s, although it is healthy", e.Addr))
	case !history.AgentConfigured(n, e.Addr):
		c.stable = false
		c.owners = nil
		return invariant.NotJudged(invariant.TypedCommand) // the address was added by hand
	case !slices.Contains(t.node.Told().Alive, t.node.Name()):
		return invariant.PassBecause("holder-is-leaving")
	}
	delete(c.owners, e.Addr)
	const format = "it has taken %s, although its holder %s is healthy"
	return invariant.Decide(invariant.Failf(n.Name(), format, e.Addr, t.node.Name()))
}

// Frame checks that the packet p does not reset a TCP connection whose Egress IP is still on a healthy node. sender is
// the name of the machine that sends the packet. A reset is a failure only if it shows that the connection has moved to
// another node or source address. Frame considers only the connections that AfterSettle has recorded.
func (c *Owners) Frame(sender string, p *packet.Packet) {
	if p.Proto != packet.ProtoTCP || p.Inner != nil {
		return
	}
	x, known := c.world.Exchange(p)
	opens := p.TCPFlags&packet.SYN != 0
	if opens && known && !x.Peek {
		c.lastActive[netip.AddrPortFrom(x.Src, x.SrcPort)] = c.world.Now()
	}
	if !opens && len(c.owners) > 0 {
		c.checkSegment(sender, p)
	}
}

// checkSegment looks up the recorded connections to which the TCP segment p belongs, and checks that p resets none.
func (c *Owners) checkSegment(sender string, p *packet.Packet) {
	c.forgetUnhealthy()
	x, known := c.world.Exchange(p)
	src := netip.AddrPortFrom(p.Src, p.SrcPort)
	dst := netip.AddrPortFrom(p.Dst, p.DstPort)
	for _, ip := range slices.SortedFunc(maps.Keys(c.owners), netip.Addr.Compare) {
		t := c.owners[ip]
		for _, e := range t.open {
			toServer := src == e.ReplyDst && dst == e.ReplySrc
			fromServer := src == e.ReplySrc && known && !x.Peek && netip.AddrPortFrom(x.Src, x.SrcPort) == e.OrigSrc
			if toServer || fromServer {
				c.judge.Record(resetRule, c.judgeSegment(sender, p, t.node, e, toServer))
			}
		}
	}
}

// judgeSegment checks that the segment p does not reset the connection e through the node holder. toServer is the
// segment's direction.
func (c *Owners) judgeSegment(
	sender string, p *packet.Packet, holder *sim.Node, e datapath.OpenConnection, toServer bool,
) invariant.Verdict {
	switch {
	case p.TCPFlags&packet.RST == 0:
		c.lastActive[e.OrigSrc] = c.world.Now()
		return invariant.Decide(nil)
	case toServer && c.world.Node(sender) == nil:
		return invariant.PassBecause("forwarded-by-a-router")
	case toServer && sender == holder.Name(), !toServer && netip.AddrPortFrom(p.Dst, p.DstPort) == e.ReplyDst:
		return invariant.PassBecause("reset-by-its-own-end")
	}
	r := reset{c.cluster, e, holder, p.Dst, c.movedSince(p.Dst, e.OrigSrc)}
	return noResetCheck.Decide(r, invariant.Failf(holder.Name(),
		"%s has reset the connection from %s to %s, although its holder of %s is healthy", sender,
		e.OrigSrc, e.OrigDst, e.ReplyDst.Addr()))
}
