// Package reference says what packets may experience, from Kubernetes objects alone: to which endpoints a Service may
// lead, with which address a Pod may leave, which node holds an Egress IP. It shares no code with the agent and knows
// no flows, so that the agent can be compared with it. If several endpoints or nodes are right, it allows them all.
package reference

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// Verdict is what a new connection or packet experiences.
type Verdict string

// The verdicts.
const (
	OK     Verdict = "ok"
	Drop   Verdict = "drop"
	Reject Verdict = "reject"
)

// Options are those of the cluster.
type Options struct {
	ProxyAll                 bool
	ProxyLoadBalancerIPs     bool
	SkipServices             []string       // namespace/name or ClusterIP
	NodePortAddresses        []netip.Prefix // empty: all
	ExceptCIDRs              []netip.Prefix // destinations to which no Egress applies
	ServiceCIDRs             []netip.Prefix
	MaxEgressIPsPerNode      int
	NoFailback, StrictEgress bool
	// Tunnelled is set if Pods of all nodes are reached by tunnel: a Pod address is never seen between
	// nodes then.
	Tunnelled bool
	DSR       bool
	// Machines are where machines have addresses: the nodes' subnets, and what else the nodes have.
	Machines []netip.Prefix
	// MostAddresses is how many external IPv4 addresses nodes serve, if a test has lowered that limit; 0: enough.
	MostAddresses int
}

// View is what one node was told. The maps are by namespace/name, or name.
type View struct {
	Node       string
	Options    *Options
	Services   map[string]*corev1.Service
	Slices     map[string]map[string]*discoveryv1.EndpointSlice // by Service, then by slice
	Nodes      map[string]*corev1.Node
	Pods       map[string]*corev1.Pod // those of the node
	Namespaces map[string]*corev1.Namespace
	Egresses   map[string]*v1beta1.Egress
	Pools      map[string]*v1beta1.ExternalIPPool
	IPPools    map[string]*v1beta1.IPPool
	// Groups, by Egress, say which Pods an Egress applies to; nil: its selectors do.
	Groups map[string]*v1beta1.EgressGroup
	Alive  []string // members, this node included
	// Unready is set while a member is not ready, which can change the order in which addresses get their places.
	Unready bool
	// Unable are the members whose agents run but cannot forward.
	Unable []string

	parsed  []parsedNode // nil, or the Nodes while one connection is decided
	nestingDepth int          // how many Services have led the present connection on to another one
}

// nodeAddresses returns the InternalIP and ExternalIP addresses of a node.
func nodeAddresses(n *corev1.Node) []netip.Addr {
	var out []netip.Addr
	if n == nil {
		return nil
	}
	for _, a := range n.Status.Addresses {
		if a.Type == corev1.NodeInternalIP || a.Type == corev1.NodeExternalIP {
			if ip, err := netip.ParseAddr(a.Address); err == nil {
				out = append(out, ip)
			}
		}
	}
	return out
}

// Transport returns the address of a family that the node's own Node names, which is invalid if there is none.
func (v *View) Transport(v6 bool) netip.Addr { return transport(v.Nodes[v.Node], v6) }

// transport returns the first InternalIP of a family.
func transport(n *corev1.Node, v6 bool) netip.Addr {
	if n != nil {
		for _, a := range n.Status.Addresses {
			if ip, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP && ip.Is6() == v6 {
				return ip
			}
		}
	}
	return netip.Addr{}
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

// parsedNode has the addresses of a Node, which are texts there.
type parsedNode struct {
	name        string
	addresses   []netip.Addr
	podNetworks []netip.Prefix
}

// parsedNodes returns the Nodes in any order.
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

// withParsedNodes returns a view for many questions about addresses, while the Nodes do not change.
func (v *View) withParsedNodes() *View {
	fixed := *v
	fixed.parsed = v.parsedNodes()
	return &fixed
}

// nodeOfPodAddress returns the node whose Pod network an address is in, "" if none. These networks do not overlap.
func (v *View) nodeOfPodAddress(a netip.Addr) string {
	for _, n := range v.parsedNodes() {
		if inPrefixes(n.podNetworks, a) {
			return n.name
		}
	}
	return ""
}

// IsPooled reports whether a Pod has an address from an IPPool.
func (v *View) IsPooled(a netip.Addr) bool { return v.nodeOfIPPoolAddress(a) != "" }

// NodeOf returns the node to which a Pod's address is sent, "" if the view does not say.
func (v *View) NodeOf(a netip.Addr) string { return cmp.Or(v.nodeOfPodAddress(a), v.nodeOfIPPoolAddress(a)) }

// nodeOfIPPoolAddress returns the node with the Pod that has an address from an IPPool, "" if none has it.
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

// gateway returns the address of the family that a node has in its own Pod network.
func gateway(n *corev1.Node, v6 bool) netip.Addr {
	for _, p := range podNetworks(n) {
		if p.Addr().Is6() == v6 {
			return p.Addr().Next()
		}
	}
	return netip.Addr{}
}

// HasItself reports whether a node has an address in any case: it is reached by it, or it is that of its gateway.
func (v *View) HasItself(node string, ip netip.Addr) bool {
	n := v.Nodes[node]
	return transport(n, ip.Is6()) == ip || gateway(n, ip.Is6()) == ip
}

// podsHaveFamily reports whether Pods have addresses of a family: there is a Pod network of it, or none is known.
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

// inPrefixes reports whether one of the prefixes has an address.
func inPrefixes(list []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(a) })
}
