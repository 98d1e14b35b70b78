// Package reference is the reference model for Services and Egresses. From Kubernetes objects alone, it computes which
// endpoints a connection to a Service may reach, with which source address a Pod may leave the cluster, and which nodes
// may hold an Egress IP. It shares no code with the agent and knows nothing of flows, so that the agent can be checked
// against it. If several endpoints or nodes are correct, it allows them all.
//
// Start reading at [View], and then at [View.Dial] for Services, and [View.Leaves] and [View.Schedule] for Egresses.
package reference

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/config"
	"towtank/sim/underlay"
)

// Verdict is the outcome of a new connection or packet: it is delivered, silently dropped, or rejected.
type Verdict string

// The verdicts that the model can predict for a new connection.
const (
	OK     Verdict = "ok"
	Drop   Verdict = "drop"
	Reject Verdict = "reject"
)

// Options holds the cluster-wide settings that the model depends on.
type Options struct {
	config.Settings

	// Machines are the networks in which nodes and other hosts may have addresses: the nodes' subnets, and any other
	// addresses of the nodes.
	Machines []netip.Prefix
	// MostAddresses is the maximum number of external IPv4 addresses that nodes serve, if a test has lowered that
	// limit. Zero means that the limit is never reached.
	MostAddresses int
}

// Tunnelled reports whether all Pod traffic between nodes is tunnelled. A Pod address then never appears on the nodes'
// network outside a tunnel.
func (o *Options) Tunnelled() bool { return o.TrafficMode == config.Encap }

// View holds the Kubernetes objects and the gossip membership that one node has received. Its methods compute how that
// node should handle traffic. The field Node names that node, which the comments of the methods call "this node". The
// maps are keyed by namespace/name, or by name for cluster-scoped objects.
type View struct {
	Node       string
	Options    *Options
	Services   map[string]*corev1.Service
	Slices     map[string]map[string]*discoveryv1.EndpointSlice // by Service, then by slice
	Nodes      map[string]*corev1.Node
	Pods       map[string]*corev1.Pod // only the Pods of this node
	Namespaces map[string]*corev1.Namespace
	Egresses   map[string]*v1beta1.Egress
	Pools      map[string]*v1beta1.ExternalIPPool
	IPPools    map[string]*v1beta1.IPPool
	// Groups holds the EgressGroups by the name of their Egress. They list the Pods to which each Egress applies. If
	// Groups is nil, the selectors of the Egresses decide instead.
	Groups map[string]*v1beta1.EgressGroup
	Alive  []string // the names of the live gossip members, including this node
	// Unready is set while any member is not ready. Addresses may then be assigned to nodes in another order than
	// oldest first.
	Unready bool
	// Unable lists the members whose agents run but cannot forward traffic.
	Unable []string
	// Claimed lists the addresses that some node says it holds. Pods may use such an address although no node is
	// eligible according to this view, which may be out of date.
	Claimed []netip.Addr

	parsed       []parsedNode // caches the parsed Nodes during one call of Dial; otherwise nil
	nestingDepth int          // how many Services have forwarded the current connection to another Service
}

// nodeAddresses returns the transport, InternalIP and ExternalIP addresses of a node.
func nodeAddresses(n *corev1.Node) []netip.Addr {
	var out []netip.Addr
	if n == nil {
		return nil
	}
	for _, a := range underlay.Addresses(n) {
		if a.Type == corev1.NodeInternalIP || a.Type == corev1.NodeExternalIP {
			if ip, err := netip.ParseAddr(a.Address); err == nil {
				out = append(out, ip)
			}
		}
	}
	return out
}

// Transport returns the transport address of this node in the IPv6 family if v6 is set, or else in IPv4. It returns
// the zero Addr if there is none.
func (v *View) Transport(v6 bool) netip.Addr { return transport(v.Nodes[v.Node], v6) }

// transport returns the published transport address of n in the given IP family, or else its first InternalIP.
func transport(n *corev1.Node, v6 bool) netip.Addr {
	if n == nil {
		return netip.Addr{}
	}
	return underlay.FirstInternalIP(underlay.Addresses(n), v6)
}

// internalIP returns the first InternalIP of n in the given IP family, or the zero Addr if there is none.
func internalIP(n *corev1.Node, v6 bool) netip.Addr {
	if n == nil {
		return netip.Addr{}
	}
	return underlay.FirstInternalIP(underlay.Reported(n), v6)
}

// podNetworks returns the Pod CIDRs of a node.
func podNetworks(n *corev1.Node) []netip.Prefix {
	if n == nil {
		return nil
	}
	texts := n.Spec.PodCIDRs
	if len(texts) == 0 {
		texts = []string{n.Spec.PodCIDR}
	}
	var out []netip.Prefix
	for _, t := range texts {
		if p, err := netip.ParsePrefix(t); err == nil {
			out = append(out, p.Masked())
		}
	}
	return out
}

// parsedNode holds the addresses and Pod CIDRs of a Node, parsed from their string form.
type parsedNode struct {
	name        string
	addresses   []netip.Addr
	podNetworks []netip.Prefix
}

// parsedNodes returns the parsed form of all Nodes, in no particular order. It uses the cache if there is one.
func (v *View) parsedNodes() []parsedNode {
	if v.parsed != nil {
		return v.parsed
	}
	out := make([]parsedNode, 0, len(v.Nodes))
	for name, n := range v.Nodes { //determinism:ignore the caller is told that the order is any
		out = append(out, parsedNode{name, nodeAddresses(n), podNetworks(n)})
	}
	return out
}

// withParsedNodes returns a copy of v that caches the parsed Nodes, to speed up repeated address lookups. The Nodes
// must not change while the copy is in use.
func (v *View) withParsedNodes() *View {
	fixed := *v
	fixed.parsed = v.parsedNodes()
	return &fixed
}

// nodeOfPodAddress returns the name of the node whose Pod CIDR contains address a, or "" if there is none. Pod CIDRs do
// not overlap.
func (v *View) nodeOfPodAddress(a netip.Addr) string {
	for _, n := range v.parsedNodes() {
		if inPrefixes(n.podNetworks, a) {
			return n.name
		}
	}
	return ""
}

// IsPooled reports whether an IPPool has allocated address a to a Pod on some node.
func (v *View) IsPooled(a netip.Addr) bool { return v.nodeOfIPPoolAddress(a) != "" }

// NodeOf returns the name of the node that hosts the Pod with address a. It looks first at the nodes' Pod CIDRs, and
// then at the allocations of the IPPools. It returns "" if neither has the address.
func (v *View) NodeOf(a netip.Addr) string {
	return cmp.Or(v.nodeOfPodAddress(a), v.nodeOfIPPoolAddress(a))
}

// nodeOfIPPoolAddress returns the node of the Pod to which an IPPool has allocated address a, or "" if there is no such
// Pod.
func (v *View) nodeOfIPPoolAddress(a netip.Addr) string {
	for _, p := range v.IPPools { //determinism:ignore no two pools have an address in common
		for _, s := range p.Status.IPAddresses {
			if s.Owner.Pod != nil && s.IPAddress == a.String() {
				return s.Owner.Pod.Node
			}
		}
	}
	return ""
}

// gateway returns the gateway address of n in the given IP family, which is the first host address of its Pod CIDR. It
// returns the zero Addr if n has no such Pod CIDR.
func gateway(n *corev1.Node, v6 bool) netip.Addr {
	for _, p := range podNetworks(n) {
		if p.Addr().Is6() == v6 {
			return p.Addr().Next()
		}
	}
	return netip.Addr{}
}

// HasItself reports whether ip is the named node's transport address, its first InternalIP, or the gateway address of
// its Pod CIDR. A node has these addresses regardless of any Egress or Service.
func (v *View) HasItself(node string, ip netip.Addr) bool {
	n := v.Nodes[node]
	return transport(n, ip.Is6()) == ip || internalIP(n, ip.Is6()) == ip || gateway(n, ip.Is6()) == ip
}

// podsHaveFamily reports whether some node has a Pod CIDR of the given IP family. It also returns true if no node has
// any Pod CIDR yet.
func (v *View) podsHaveFamily(v6 bool) bool {
	known := false
	for _, n := range v.Nodes { //determinism:ignore it is an or
		for _, p := range podNetworks(n) {
			if p.Addr().Is6() == v6 {
				return true
			}
			known = true
		}
	}
	return !known
}

// inPrefixes reports whether any prefix in the list contains address a.
func inPrefixes(list []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(a) })
}
