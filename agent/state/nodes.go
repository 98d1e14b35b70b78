package state

import (
	"cmp"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/nodes/misreport"
	"towtank/agent/reads"
)

// Node has the fields of a Kubernetes Node that are needed to reach it and its Pods.
type Node struct {
	Created     int64        // Unix time in seconds
	Addresses   []netip.Addr // InternalIP, ExternalIP and transport addresses
	PodCIDRs    []netip.Prefix
	KubeletPort int32 // 0 if the Node does not report it
	// internal has the first InternalIPs. transport has the addresses in boundary.TransportAnnotation, or else the
	// same addresses as internal.
	internal, transport addressPair
	misreports          misreport.List // the corrections that were applied to the InternalIPs
}

// addressPair has at most one address of each IP family.
type addressPair struct{ v4, v6 netip.Addr }

// add stores ip, unless the pair already has an address of its family.
func (p *addressPair) add(ip netip.Addr) {
	if ip.Is6() {
		p.v6 = cmp.Or(p.v6, ip)
	} else {
		p.v4 = cmp.Or(p.v4, ip)
	}
}

func (p addressPair) get(v6 bool) (netip.Addr, bool) {
	if v6 {
		return p.v6, p.v6.IsValid()
	}
	return p.v4, p.v4.IsValid()
}

// Traits has the properties of a Node that affect the placement of Egress IPs.
type Traits struct {
	Labels       map[string]string
	Cordoned     bool
	MaxEgressIPs string // the text of MaxEgressIPsAnnotation
	// Doomed is set if an autoscaler has announced that it will remove the node.
	Doomed bool
	// OutOfService is set if the Node has the taint by which an administrator declares it to be shut down.
	OutOfService bool
	// Unreported is set if the kubelet has stopped reporting, so that the Node's condition Ready is Unknown.
	// ShuttingDown is set if that condition reports a graceful shutdown of the node.
	Unreported, ShuttingDown bool
}

// shutdownMessage is part of the message of the condition Ready during a graceful node shutdown. The kubelet reports
// the shutdown in no other way.
const shutdownMessage = "node is shutting down"

func traitsOf(n *corev1.Node) *Traits {
	t := &Traits{
		Labels:       n.Labels,
		Cordoned:     n.Spec.Unschedulable,
		MaxEgressIPs: n.Annotations[MaxEgressIPsAnnotation],
		Doomed:       slices.ContainsFunc(n.Spec.Taints, announcesRemoval),
		OutOfService: slices.ContainsFunc(n.Spec.Taints, isOutOfService),
	}
	for _, c := range n.Status.Conditions {
		if c.Type == corev1.NodeReady && c.Status != corev1.ConditionTrue {
			t.Unreported = c.Status == corev1.ConditionUnknown
			t.ShuttingDown = strings.Contains(c.Message, shutdownMessage)
		}
	}
	return t
}

// GossipAddress returns the address that the agent on the Node n uses for gossip: its transport address, preferably
// IPv4. It returns false if the Node has no such address or runs Windows.
func GossipAddress(n *corev1.Node) (netip.Addr, bool) { return gossipAddress(NodeOf(n), n.Labels) }

// GossipAddresses returns a table with the GossipAddress of each Node that has one.
func (s *State) GossipAddresses() *reads.Table[string, netip.Addr] {
	return reads.Project(s.Nodes.Table, func(name string, n *corev1.Node) (netip.Addr, bool) {
		return gossipAddress(s.View.Nodes.Peek(name), n.Labels)
	})
}

func gossipAddress(node *Node, labels map[string]string) (netip.Addr, bool) {
	a, ok := node.Transport(false)
	if !ok {
		a, ok = node.Transport(true)
	}
	return a, ok && !(&Traits{Labels: labels}).Windows()
}

func isOutOfService(t corev1.Taint) bool { return t.Key == corev1.TaintNodeOutOfService }

// announcesRemoval reports whether a taint is one that the cluster autoscaler or Karpenter sets before it drains a
// node.
func announcesRemoval(t corev1.Taint) bool {
	return t.Key == "ToBeDeletedByClusterAutoscaler" || t.Key == "karpenter.sh/disrupted" ||
		(t.Key == "karpenter.sh/disruption" && t.Value == "disrupting")
}

// IsCordoned reports whether Egress IPs should move away from the named node, because the node is cordoned, is about to
// be removed by an autoscaler, or is shutting down.
func (v *View) IsCordoned(node string) bool {
	t := v.NodeTraits.Get(node)
	return t.Cordoned || t.Doomed || t.ShuttingDown
}

// MaxEgressIPsAnnotation overrides maxEgressIPsPerNode on one node; the name is Antrea's.
const MaxEgressIPsAnnotation = "node.antrea.io/max-egress-ips"

// NodeOf extracts a Node from the API object. For nil, it returns an empty Node.
func NodeOf(n *corev1.Node) *Node {
	if n == nil {
		return &Node{}
	}
	return nodeWith(n, misreport.Of(n))
}

// nodeWith extracts a Node from the API object, and applies the given corrections to its InternalIPs.
func nodeWith(n *corev1.Node, corrections misreport.List) *Node {
	out := &Node{Created: n.CreationTimestamp.Unix(), KubeletPort: n.Status.DaemonEndpoints.KubeletEndpoint.Port}
	for _, a := range n.Status.Addresses {
		ip, err := boundary.ParseAddr(a.Address)
		if err != nil || (a.Type != corev1.NodeInternalIP && a.Type != corev1.NodeExternalIP) {
			continue
		}
		if a.Type == corev1.NodeInternalIP {
			if own := corrections.Own(ip); own != ip {
				out.misreports = append(out.misreports, misreport.Correction{Reported: ip, Own: own})
				ip = own
			}
			out.internal.add(ip)
		}
		out.Addresses = append(out.Addresses, ip)
	}
	out.transport = cmp.Or(publishedTransport(n), out.internal)
	for _, ip := range []netip.Addr{out.transport.v4, out.transport.v6} {
		if ip.IsValid() && !slices.Contains(out.Addresses, ip) {
			out.Addresses = append(out.Addresses, ip)
		}
	}
	cidrs := n.Spec.PodCIDRs
	if len(cidrs) == 0 && n.Spec.PodCIDR != "" {
		cidrs = []string{n.Spec.PodCIDR}
	}
	for _, c := range cidrs {
		if p, err := boundary.ParsePrefix(c); err == nil {
			out.PodCIDRs = append(out.PodCIDRs, p.Masked())
		}
	}
	return out
}

// publishedTransport returns the usable addresses in the Node's boundary.TransportAnnotation.
func publishedTransport(n *corev1.Node) (pair addressPair) {
	list, isPublished := n.Annotations[boundary.TransportAnnotation]
	if !isPublished {
		return pair
	}
	for text := range strings.SplitSeq(list, ",") {
		if ip, err := boundary.ParseAddr(text); err == nil && ip.IsGlobalUnicast() {
			pair.add(ip)
		}
	}
	return pair
}

// Transport returns the node's address for traffic between nodes in the given IP family, and whether it has one. That
// is the address of its transportInterface, or else its first InternalIP.
func (n *Node) Transport(v6 bool) (netip.Addr, bool) { return n.transport.get(v6) }

// IsPrimary reports whether ip is the node's transport address or its first InternalIP of an IP family.
func IsPrimary(n *Node, ip netip.Addr) bool {
	transport, _ := n.transport.get(ip.Is6())
	internal, _ := n.internal.get(ip.Is6())
	return ip == transport || ip == internal
}

// Windows reports whether the node's OS label is windows. Such a node runs no agent.
func (t *Traits) Windows() bool { return t.Labels[corev1.LabelOSStable] == "windows" }

func (s *State) indexNodes() {
	v := s.View
	nodes := s.Nodes.Table
	v.Nodes = reads.Project(nodes, func(name string, n *corev1.Node) (*Node, bool) {
		return v.correctedNode(name, n), true
	})
	v.NodeTraits = reads.Project(nodes, func(_ string, n *corev1.Node) (*Traits, bool) { return traitsOf(n), true })
	v.zones = reads.Project(nodes, func(name string, n *corev1.Node) (string, bool) {
		return n.Labels[corev1.LabelTopologyZone], name == v.Cfg.NodeName
	})
	v.NodesAt = reads.Index(v.Nodes, strings.Compare, func(name string, n *Node, add func(netip.Addr, string)) {
		for _, a := range n.Addresses {
			add(a, name)
		}
	})
	v.podNets = reads.Index(v.Nodes, strings.Compare, func(name string, n *Node, add func(netip.Prefix, string)) {
		for _, p := range n.PodCIDRs {
			add(p, name)
		}
	})
	v.podNetBits = reads.Index(v.Nodes, strings.Compare, func(name string, n *Node, add func(int, string)) {
		for _, p := range n.PodCIDRs {
			add(p.Bits(), name)
		}
	})
	v.tunnelled = reads.Index(v.Nodes, strings.Compare, func(name string, n *Node, add func(bool, string)) {
		for _, a := range []netip.Addr{n.transport.v4, n.transport.v6} {
			if a.IsValid() && name != v.Cfg.NodeName && v.Cfg.NeedsTunnel(a) {
				add(true, name)
			}
		}
	})
}

// Zone returns the topology zone of this node, "" if it has none.
func (v *View) Zone() string { return v.zones.Get(v.Cfg.NodeName) }

// OwnAddresses returns the InternalIP, ExternalIP and transport addresses in this node's Node object.
func (v *View) OwnAddresses() []netip.Addr {
	if n := v.Nodes.Get(v.Cfg.NodeName); n != nil {
		return n.Addresses
	}
	return nil
}

// NodeOfPods returns the name of the Node whose Pod CIDR contains the address a, or "" if there is none.
func (v *View) NodeOfPods(a netip.Addr) string {
	if p, ok := v.PodNetworkOf(a); ok {
		return v.podNets.Get(p)[0]
	}
	return ""
}

// PodNetworkOf returns the Pod CIDR, of any Node, that contains the address a. It returns false if there is none.
func (v *View) PodNetworkOf(a netip.Addr) (netip.Prefix, bool) {
	for _, bits := range reads.Keys(v.podNetBits.Keyed, cmp.Compare) {
		if p, err := a.Prefix(bits); err == nil && v.podNets.Has(p) {
			return p, true
		}
	}
	return netip.Prefix{}, false
}

// WayTo returns the address to which this node sends the traffic for the Pods of the given Node: one of that Node's
// addresses. The parameter v6 gives the Pods' IP family. WayTo prefers an address of that family, and falls back to
// the other family if either node lacks one; a tunnel carries both. The result is invalid if the nodes share no family,
// or if this node has no Pod network in the Pods' family.
func (v *View) WayTo(node *Node, v6 bool) netip.Addr {
	addresses := node.transport
	if !v.Cfg.HasTunnel() && v.Cfg.TransportInterface == "" {
		// A route needs a next hop on the uplink, so two nodes use their InternalIPs until both have the setting.
		addresses = node.internal
	}
	_, family := v.Cfg.Gateway(v6)
	for _, f := range []bool{v6, !v6} {
		_, own := v.Cfg.Transport(f)
		if peer, ok := addresses.get(f); ok && own && family {
			return peer
		}
	}
	return netip.Addr{}
}

// CutOff reports whether tunnels do not work on this node, although some other node is reachable only by tunnel.
func (v *View) CutOff() bool { return v.Features().NoTunnels != "" && v.tunnelled.Len() > 0 }

// OwnAddress checks whether the given node may hold the address ip for an Egress or a load balancer, and returns "" if
// it may. If it may not, the result describes how the cluster already uses the address, as in "the address of Node n2".
//
// A node may always hold its own primary addresses (see IsPrimary). It may not hold those of another
// Node, or an address in a Pod CIDR or a Service CIDR. The further addresses of a Node do not count as used, because
// some cloud providers list the node's Egress IPs there.
func (v *View) OwnAddress(ip netip.Addr, node string) string {
	other := ""
	for _, n := range v.NodesAt.Get(ip) {
		if !IsPrimary(v.Nodes.Get(n), ip) {
			continue
		}
		if n == node {
			return ""
		}
		other = n
	}
	if other != "" {
		return "the address of Node " + other
	}
	if n := v.NodeOfPods(ip); n != "" {
		return "in the Pod network of Node " + n
	}
	for _, p := range v.Cfg.ServiceCIDRs {
		if p.Contains(ip) {
			return "in the network of the ClusterIPs, " + p.String()
		}
	}
	return ""
}

// Spokesman elects the one live node that writes the Events and status of the named object, or returns "" if no node is
// known to be alive. Use it for objects that belong to no particular node. All agents that see the same gossip members
// elect the same node.
func (v *View) Spokesman(name string) string { return ElectReporter(name, v.Alive()) }

// ElectReporter picks one of the given nodes for the named object: the node with the highest Weight. It returns "" if
// there are no nodes. Agents use it to agree on which of them reports on the object.
func ElectReporter(name string, nodes []string) string {
	best := ""
	bestWeight := uint64(0)
	for _, n := range nodes {
		if w := Weight(name, n); best == "" || w > bestWeight {
			best = n
			bestWeight = w
		}
	}
	return best
}

// Weight returns a hash of a key and a node name. The node with the highest weight is preferred for the key (rendezvous
// hashing, Thaler and Ravishankar 1998).
func Weight(key, node string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(key))
	_, _ = h.Write([]byte{0})
	_, _ = h.Write([]byte(node))
	// FNV alone keeps nearby inputs close in the high bits; the finaliser of MurmurHash3 spreads them.
	x := h.Sum64()
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	x ^= x >> 33
	return x
}
