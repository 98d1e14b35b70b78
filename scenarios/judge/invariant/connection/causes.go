package connection

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/addresses"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/journey"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// This file has the predicates that detect the causes of the exemptions. Each examines the path of one connection.

func (a *Attempt) failed() bool { return a.Result.Verdict != sim.OK }

// neighbours returns the names of the machines that have the next-hop address of the connection's last packet. It
// returns nil unless that packet was lost while it waited for ARP or NDP to resolve the address.
func (a *Attempt) neighbours() []string {
	if hop := a.Journey.AwaitedNeighbour(); hop.IsValid() {
		return a.cluster.MachinesWith(hop)
	}
	return nil
}

func (a *Attempt) endedOnLossyLink() bool {
	_, lost := a.Journey.End.(packet.FrameLost)
	return lost || slices.ContainsFunc(a.neighbours(), func(m string) bool {
		return a.cluster.Loss(a.Journey.At(), m) > 0
	})
}

// endedBeforeUnreachable reports whether the connection's last packet was lost because the next machine on its path is
// powered off or partitioned. It also returns true if the scenario's network has no route for an Egress IP (see
// lackedRouter).
//
// The result is false if the packet should not have been sent to that machine at all:
//   - The packet was for a node's transport address, and the machine neither has that address nor is a router.
//   - The packet was for a guaranteed address, which a reachable node must hold.
func (a *Attempt) endedBeforeUnreachable() bool {
	w := a.cluster.World
	switch a.Journey.End.(type) {
	case packet.PoweredOff, packet.Partitioned:
		last := a.Journey.Hops[len(a.Journey.Hops)-1]
		_, isRouter := w.SeparateNetworks().Named(last.To)
		misdirected := a.cluster.IsTransport(last.Dst) && !isRouter &&
			!slices.Contains(a.cluster.MachinesWith(last.Dst), last.To)
		return !misdirected && a.mayExcuse(last.To, last.Dst)
	}
	if hops := a.Journey.Hops; len(hops) > 0 && a.Journey.Drop.Stage == journey.AtLink {
		last := hops[len(hops)-1]
		if !w.Reachable(last.From, last.To) { // the receiver's link is down
			return a.mayExcuse(last.To, last.Dst)
		}
	}
	return slices.ContainsFunc(a.neighbours(), func(m string) bool {
		n := w.Node(m)
		unreachable := (n != nil && !n.Up()) || !w.Reachable(a.Journey.At(), m)
		return unreachable && a.mayExcuse(m, a.Journey.AwaitedNeighbour())
	}) || a.lackedRouter()
}

// lackedRouter reports whether the connection failed because the scenario's network has no route for an Egress IP.
// There are two cases:
//   - The Pod's node has no route to the Egress IP.
//   - The packet waited for a neighbour in the subnet of a pool, and the pool's gateway is missing or on another VLAN.
func (a *Attempt) lackedRouter() bool {
	unrouted := func(ip netip.Addr) bool { return !a.Flow.From.Node.Netns().SourceTo(ip).IsValid() }
	if a.stayedOnNode() && !a.Journey.EndedInSwitch() && slices.ContainsFunc(a.leaving().IPs, unrouted) {
		return true
	}
	return slices.ContainsFunc(a.cluster.World.Kube.List(kube.KindExternalIPPool), func(o runtime.Object) bool {
		subnet := o.(*v1beta1.ExternalIPPool).Spec.SubnetInfo
		if subnet == nil {
			return false
		}
		gateway, _ := netip.ParseAddr(subnet.Gateway)
		vlan, routed := a.cluster.World.RouterAt(gateway)
		routed = routed || len(a.cluster.MachinesWith(gateway)) > 0
		return netip.PrefixFrom(gateway, int(subnet.PrefixLength)).Contains(a.Journey.AwaitedNeighbour()) &&
			(!routed || vlan != int(subnet.VLAN))
	})
}

// leaving returns the reference model's prediction of the source addresses with which the connection may leave the
// cluster. It returns the zero value if the client is not a Pod, or the destination is in a Pod network.
func (a *Attempt) leaving() (l reference.Leaving) {
	from, to := a.Flow.From, a.destination().Addr()
	if from.Pod == "" || a.cluster.PodNetwork(to) != nil {
		return l
	}
	return a.cluster.View(from.Node).LeavesFor(from.Pod, to)
}

// reachedHolderOf reports whether a packet for the address ip has arrived at a machine that has this address.
func (a *Attempt) reachedHolderOf(ip netip.Addr) bool {
	holders := a.cluster.MachinesWith(ip)
	return slices.ContainsFunc(a.Journey.Hops, func(h journey.Hop) bool {
		return h.Dst == ip && !h.Lost && slices.Contains(holders, h.To)
	})
}

// stayedOnNode reports whether the connection failed before any packet left the client's machine.
func (a *Attempt) stayedOnNode() bool { return a.failed() && len(a.Journey.Hops) == 0 }

// nodes returns the nodes that the connection depends on, other than the client's own node. These are:
//   - the nodes to which its packets were sent
//   - the nodes whose MAC address a lost packet was waiting for
//   - if a tunnel packet did not reach the end of its tunnel, the nodes that have its destination address
//   - if the request was lost before it entered a tunnel, the nodes that have its destination address or an Egress IP
//     of the client
//
// It omits a faulty node that is involved only because of a guaranteed address.
func (a *Attempt) nodes() (list []*sim.Node) {
	var names []string
	add := func(dst netip.Addr, machines ...string) {
		for _, m := range machines {
			if a.mayExcuse(m, dst) {
				names = append(names, m)
			}
		}
	}
	add(a.Journey.AwaitedNeighbour(), a.neighbours()...)
	for _, h := range a.Journey.Hops {
		add(h.Dst, h.To)
		if h.Tunnel && a.failed() && !a.reachedHolderOf(h.Dst) {
			add(h.Dst, a.cluster.MachinesWith(h.Dst)...)
		}
	}
	if !slices.ContainsFunc(a.Journey.Hops, func(h journey.Hop) bool { return h.Tunnel }) && a.failed() &&
		!a.Result.Arrived {
		add(a.destination().Addr(), a.cluster.MachineWith(a.destination().Addr()))
		for _, ip := range a.leaving().IPs {
			add(ip, a.cluster.MachinesWith(ip)...)
		}
	}
	for _, name := range names {
		if n := a.cluster.World.Node(name); n != nil && n != a.Flow.From.Node {
			list = append(list, n)
		}
	}
	return list
}

// maxRestartDelay is how long an agent may wait before it restarts for a new address of its node: the 10 s of
// docs/reference/nodes.md, and a margin. With transportInterface, the other nodes learn that address only afterwards.
const maxRestartDelay = 11 * time.Second

func (a *Attempt) metUnsettledNode() bool {
	return slices.ContainsFunc(a.nodes(), func(n *sim.Node) bool {
		return !a.cluster.Settled(n) || n.AddressChangedWithin(maxRestartDelay)
	})
}

// endedAtBlocklist reports whether a node's firewall has dropped the connection, by an administrator's rule that lists
// one of the connection's addresses. Rules that kube-proxy has left behind do not count.
func (a *Attempt) endedAtBlocklist() bool {
	end, _ := a.Journey.End.(packet.Filtered)
	options := a.cluster.World.Options()
	if options.AcceptVirtualSources && invariant.Unroutable(end.ForwardedFrom) {
		return false // the address is the agent's, and not one of the connection's
	}
	return end.Blocklist && !strings.HasPrefix(end.Chain, "KUBE-") && options.HostRulesFirst
}

func (a *Attempt) metTypedCommand() bool {
	pod := a.cluster.SourceAt(a.destination().Addr())
	return (pod != nil && !a.cluster.Intact(pod)) ||
		slices.ContainsFunc(a.nodes(), func(n *sim.Node) bool { return !a.cluster.Trusted(n) })
}

// endpointNotReceived reports whether the connection failed while the client's node lacked information about the
// destination Pod. The client's node either does not know which node has that Pod, or lacks that node's WireGuard key.
func (a *Attempt) endpointNotReceived() bool {
	to := a.destination().Addr()
	own := a.Flow.From.Node
	n := a.cluster.NodeOfPodAt(to)
	return a.failed() && n != nil && n != own && (a.cluster.View(own).NodeOf(to) != n.Name() || lacksKey(own, n))
}

// lacksKey reports whether node n requires encryption, but has not received the current WireGuard public key of the
// node peer.
func lacksKey(n, peer *sim.Node) bool {
	known := ""
	if node := n.Told().Nodes[peer.Name()]; node != nil {
		known = node.Annotations[boundary.PublicKeyAnnotation]
	}
	return n.Encryption() == config.EncryptionRequired && known != peer.Netns().WireGuard().PublicKey
}

// tunnelHop is the transmission of one frame between two machines. It also holds the cluster, so that its methods can
// look up which node has an address.
type tunnelHop struct {
	cluster *history.Cluster
	journey.Hop
}

// maxRelearnDelay is how long a userspace switch may keep sending an address's packets to the node that had the address
// before, once that node has left the gossip cluster. The node that has the address now announces it every 5 s, and the
// agent confirms the cached MAC address every 5 s.
const maxRelearnDelay = 10 * time.Second

// wentToSecondHolder reports whether the frame's destination address is on several nodes at once, and the frame went to
// one of these nodes. It returns true only if all of the following also hold:
//   - One of these nodes has a fault or is partitioned, so that it cannot know that the address is duplicated.
//   - The frame's sender can reach the node to which it sent the frame.
//   - The sender has had that node's MAC address in its cache for at most maxRelearnDelay.
func (h tunnelHop) wentToSecondHolder() bool {
	holders := h.cluster.World.Holders(h.Dst)
	cannotKnow := func(name string) bool { return h.cluster.World.Node(name).UnquietHost() != "" }
	return len(holders) > 1 && slices.Contains(holders, h.To) && slices.ContainsFunc(holders, cannotKnow) &&
		h.CachedFor <= maxRelearnDelay && h.cluster.World.Reachable(h.From, h.To)
}

// metSecondHolder reports whether a frame of the connection was for an address that several nodes have. If the address
// is guaranteed, the result is true only if the frame's sender reaches a holder that cannot remove its copy.
func (a *Attempt) metSecondHolder() bool {
	w := a.cluster.World
	return slices.ContainsFunc(a.Journey.Hops, func(h journey.Hop) bool {
		attracts := func(name string) bool {
			return addresses.CannotRemove(a.cluster, w.Node(name)) && w.Reachable(h.From, name)
		}
		if a.guaranteed[h.Dst] && !slices.ContainsFunc(w.Holders(h.Dst), attracts) {
			return false
		}
		return tunnelHop{a.cluster, h}.wentToSecondHolder() ||
			(len(a.cluster.World.Holders(h.Dst)) > 1 && !a.cluster.AnnouncementsArrived())
	})
}

// missedUnannounced reports whether the frame went to the wrong machine because its destination address was never
// announced by ARP or NDP. This is so if exactly one node has the address, the frame went elsewhere, and other software
// has configured the address on a link other than that node's uplink.
func (h tunnelHop) missedUnannounced() bool {
	holders := h.cluster.World.Holders(h.Dst)
	if len(holders) != 1 || holders[0] == h.To {
		return false
	}
	n := h.cluster.World.Node(holders[0])
	return !history.AgentConfigured(n, h.Dst) && !isOnUplink(n, h.Dst)
}

func (a *Attempt) missedUnannounced() bool {
	missed := func(h journey.Hop) bool { return tunnelHop{a.cluster, h}.missedUnannounced() }
	awaited := a.Journey.AwaitedNeighbour()
	return slices.ContainsFunc(a.Journey.Hops, missed) || (awaited.IsValid() && missed(journey.Hop{Dst: awaited}))
}

// wasNotReported reports whether the packet was lost to the rate limit on packets that the switch sends to the agent.
// It returns true only if the switch may have had a valid reason to send the packet there: a Service rejects the
// connection, or a network policy denies it.
func (a *Attempt) wasNotReported() bool {
	if _, unreported := a.Journey.End.(packet.Unreported); !unreported {
		return false
	}
	return (a.dial != nil && a.dial.Answer.Allows(reference.Reject)) ||
		a.policies.MayDeny(a.cluster.World.Node(a.Journey.At()), a.way, a.destination())
}

func (a *Attempt) wasOverBandwidth() bool {
	end, metered := a.Journey.End.(packet.Metered)
	return metered && !end.Meter.PktPS &&
		slices.ContainsFunc(a.cluster.World.Kube.List(kube.KindEgress), func(o runtime.Object) bool {
			limit := o.(*v1beta1.Egress).Spec.Bandwidth
			return limit != nil && atLeast(end.Meter.Rate, limit.Rate) && atLeast(end.Meter.BurstSize, limit.Burst)
		})
}

// atLeast reports whether the number kilobits is at least as large as the given Kubernetes quantity. The quantity is in
// bits, and is rounded down to kilobits for the comparison. An invalid quantity gives false.
func atLeast(kilobits uint32, quantity string) bool {
	bits, err := resource.ParseQuantity(quantity)
	return err == nil && int64(kilobits) >= bits.Value()/1000
}

func (a *Attempt) lackedTunnel() bool {
	traffic := a.cluster.World.Options().TrafficMode
	if traffic != config.NoEncap || !a.stayedOnNode() || !a.Journey.EndedInSwitch() {
		return false
	}
	return slices.ContainsFunc(a.leaving().IPs, func(ip netip.Addr) bool { return !a.Flow.From.Node.Netns().Holds(ip) })
}

// lackedPeer reports whether the connection failed because WireGuard has no peer to which it could send the traffic of
// the client's Egress. This happens if the Egress has static addresses, no single node has all of them, and some node
// requires encryption. The status of the Egress then names no node that could be the peer.
func (a *Attempt) lackedPeer() bool {
	eg, _ := invariant.Get(a.cluster, kube.KindEgress, "", a.leaving().Egress).(*v1beta1.Egress)
	if eg == nil || len(eg.Spec.ExternalIPPools) > 0 {
		return false
	}
	requires := func(n *sim.Node) bool { return n != nil && n.Encryption() == config.EncryptionRequired }
	_, filtered := a.Journey.End.(packet.Filtered)
	refused := filtered && !requires(a.Flow.From.Node) && requires(a.cluster.World.Node(a.Journey.At()))
	if !a.stayedOnNode() && !refused {
		return false
	}
	hasAll := func(n *sim.Node) bool {
		lacks := func(ip netip.Addr) bool { return !n.Netns().HasAddress(ip) }
		return !slices.ContainsFunc(invariant.ParseAddresses(eg.Spec.EgressIPs), lacks)
	}
	nodes := a.cluster.World.Nodes()
	return slices.ContainsFunc(nodes, requires) && !slices.ContainsFunc(nodes, hasAll)
}

// metCapturedHost reports whether the connection's client or server has an IP address that a Service also uses. The
// nodes intercept packets to that address for the Service, so the packets do not reach the client or server.
func (a *Attempt) metCapturedHost() bool {
	captured := func(x *sim.External) bool { return x != nil && a.cluster.IsBalancer(x) }
	return captured(a.Flow.From.Ext) || captured(a.cluster.ExternalAt(a.destination().Addr())) ||
		((a.dial == nil || a.Flow.From.Ext != nil) && captured(a.cluster.ExternalAt(a.Flow.To))) ||
		a.repliedToCapturedNode()
}

// repliedToCapturedNode reports whether the reply to a node's own connection was lost because it was addressed to a
// Service's IP. Another node's switch then intercepts the reply and drops it. This happens if other software has added
// that IP to the client node, and the request used the IP as its source. In IPv6, the kernel may choose such a source.
func (a *Attempt) repliedToCapturedNode() bool {
	client, last := a.Flow.From.Node, a.cluster.World.Node(a.Journey.At())
	fromNode := client != nil && a.Flow.From.Pod == ""
	endedOnOtherNode := last != nil && last != client
	if !fromNode || !endedOnOtherNode || !a.Result.Arrived || !a.Journey.EndedInSwitch() {
		return false
	}
	source := client.Netns().SourceTo(a.Flow.To)
	return !history.AgentConfigured(client, source) && a.mayCapture(last, source)
}

// mayCapture reports whether node n may intercept packets to every port of the address ip, because a Service uses that
// address. For an address in the subnet of its uplink, the node does so only if some Service uses direct server return.
func (a *Attempt) mayCapture(n *sim.Node, ip netip.Addr) bool {
	view := a.cluster.View(n)
	inSubnet := slices.ContainsFunc(n.Netns().Link(sim.Uplink).Addresses(), func(p netip.Prefix) bool {
		return p.Contains(ip)
	})
	usesDSR := false
	for _, key := range slices.Sorted(maps.Keys(view.Services)) {
		usesDSR = usesDSR || view.IsDirect(view.Services[key])
	}
	return view.Serves(ip) && (usesDSR || !inSubnet)
}

// wasChainedAtHolder reports whether a Pod's Egress applies to a connection that is meant to pass through two Services.
// This is so if the Pod dialled a Service whose endpoint is the address of a second Service, and the Egress covers
// traffic to that address. The Egress then treats the second Service as a destination outside the cluster.
func (a *Attempt) wasChainedAtHolder() bool {
	from := a.Flow.From
	if a.dial == nil || !a.dial.Answer.Nested || from.Pod == "" || len(a.Journey.Translations) == 0 {
		return false
	}
	l := a.cluster.View(from.Node).LeavesFor(from.Pod, a.Journey.Translations[0].To.Addr())
	return l.Awaited || len(l.IPs) > 0
}

// wasMasqueradedBehindServices reports whether the connection passed through a Service and then had its source replaced
// by a node's address. It returns true if all of the following hold:
//   - The connection passed through more than one Service, or a node other than the client's chose its endpoint.
//   - The server saw the IP of the last node on the path as the source. Behind a NodePort that kube-proxy serves, it
//     may see the IP of the client's node instead, because externalTrafficPolicy Local keeps that source.
//   - The setting strictEgress is off, or a node on the path has a fault or unfinished work.
func (a *Attempt) wasMasqueradedBehindServices() bool {
	path := &a.Journey
	mayNotKnow := !a.cluster.Settled(a.Flow.From.Node) || a.metUnsettledNode()
	if len(path.Translations) == 0 || (a.cluster.Options.StrictEgress && !mayNotKnow) {
		return false
	}
	direct := policy.CountServices(path) == 1 && path.Translations[len(path.Translations)-1].Node == path.Start
	return !direct && (a.leftAsNodeOnPath() || a.keptSourceAtNodePort())
}

// keptSourceAtNodePort reports whether the client has dialled a node port that kube-proxy serves, and the server saw
// the address with which the client's node sends there. kube-proxy keeps that source for the policy Local.
func (a *Attempt) keptSourceAtNodePort() bool {
	n := a.Flow.From.Node
	sources := history.MasqueradeSources(n, history.ExitLinks(n, a.Flow.To), a.Flow.To)
	isByKubeProxy := a.cluster.IsTransport(a.Flow.To) && !a.cluster.Options.ProxyAll
	return isByKubeProxy && slices.Contains(sources, a.Result.Source)
}

// leftAsNodeOnPath reports whether the server saw an address of the device by which the request has left the last node
// on its path.
func (a *Attempt) leftAsNodeOnPath() bool {
	n := a.cluster.World.Node(a.Result.Via)
	if n == nil {
		return false
	}
	exits := history.UsedExitLinks(n, a.Result.To, &a.Journey)
	return slices.Contains(history.MasqueradeSources(n, exits, a.Result.To), a.Result.Source)
}

// wasTooBigForPod reports whether a client other than a Pod sent an IPv6 packet that exceeds the Pod MTU, and got a
// "packet too big" error. IPv6 routers must not fragment.
func (a *Attempt) wasTooBigForPod() bool {
	f := a.Flow
	return a.Result.Cause == sim.CauseTooBig && f.From.Pod == "" && f.To.Is6() && f.Size > podMTU(a.cluster.World)
}

// leftWithFormerAddress reports whether the reply was lost because the request's source address has just been removed
// from the client's node.
func (a *Attempt) leftWithFormerAddress() bool {
	n, ip := a.Flow.From.Node, a.Journey.AwaitedNeighbour()
	return n != nil && ip.IsValid() && ip == a.Result.Source &&
		!n.Netns().HasAddress(ip) && a.cluster.MayUseRemovedAddress(n, ip)
}

// wasUnrefusedFragment reports whether a fragmented datagram that a Service should have rejected was silently dropped
// in a switch instead. This can happen because only the first fragment has a port number.
func (a *Attempt) wasUnrefusedFragment() bool {
	mayFragment := a.Flow.Size > 0 && !a.Flow.DF
	return mayFragment && a.Journey.EndedInSwitch() && a.dial != nil && a.dial.Answer.Allows(reference.Reject)
}
