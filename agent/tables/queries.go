package tables

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/internal/state"
)

// AllSynced reports whether every one of the kinds is synced.
func (t *Tables) AllSynced(kinds ...string) bool {
	v := t.view()
	return !slices.ContainsFunc(kinds, func(kind string) bool { return !v.Synced(kind) && !t.Synced[kind] })
}

// OFPort returns the number of a port that is up, or 0.
func (t *Tables) OFPort(name string) uint32 {
	if s := state.Of(t); s != nil && s.Live {
		return s.Ports.Get(name).OFPort
	}
	return t.Ports[name].OFPort
}

// ThisNode returns this node's object, nil if it is not known.
func (t *Tables) ThisNode() *corev1.Node { return t.Nodes[t.Cfg.NodeName] }

// NodesAt returns the names of the Nodes that have an address, sorted.
func (t *Tables) NodesAt(a netip.Addr) []string { return t.view().NodesAt.Get(a) }

// NodeOfPods returns the Node in whose Pod network an address is, "" if it is in none.
func (t *Tables) NodeOfPods(a netip.Addr) string { return t.view().NodeOfPods(a) }

// NodeOfPooled returns the node of the Pod that has an address from an IPPool, "" if there is none.
func (t *Tables) NodeOfPooled(a netip.Addr) string { return t.View().NodeOfPooled(a) }

// CutOff reports whether there are nodes to which only a tunnel leads, and nothing leaves by tunnels.
func (t *Tables) CutOff() bool { return t.View().CutOff() }

// OwnAddress says whose address of the cluster one is, "" if the node may hold it for an Egress or a load balancer.
func (t *Tables) OwnAddress(ip netip.Addr, node string) string { return t.view().OwnAddress(ip, node) }

// Balancing returns those of some nodes that may hold a load-balancer address of a Service.
func (t *Tables) Balancing(service string, nodes []string) []string {
	return t.View().Balancing(service, nodes)
}

// Spokesman returns the alive node that speaks for something which belongs to no node.
func (t *Tables) Spokesman(name string) string { return state.Spokesman(name, t.Alive) }

// Weight is a hash of a key and a node. The node with the highest is preferred for the key.
func Weight(key, node string) uint64 { return state.Weight(key, node) }

// NodePortAddresses returns the addresses of this node on which NodePorts are served.
func NodePortAddresses(t *Tables) []netip.Addr { return slices.Clone(t.View().NodePortAddresses()) }

// ServiceOfSlice returns the key of the Service that a slice belongs to, "" if none or a headless one.
func ServiceOfSlice(s *discoveryv1.EndpointSlice) string { return state.ServiceOfSlice(s) }

// EgressAddresses returns the addresses that an Egress has or is to have; none of nil.
func EgressAddresses(e *v1beta1.Egress) []netip.Addr { return state.EgressAddresses(e) }

// NodeAddresses returns the node's InternalIP and ExternalIP addresses, as its status names them.
func NodeAddresses(n *corev1.Node) []netip.Addr { return state.NodeOf(n).Addresses }

// NodeTransport returns the first InternalIP of the family.
func NodeTransport(n *corev1.Node, v6 bool) (netip.Addr, bool) { return state.NodeOf(n).Transport(v6) }

// NodePodCIDRs returns the Pod CIDRs of a node.
func NodePodCIDRs(n *corev1.Node) []netip.Prefix { return state.NodeOf(n).PodCIDRs }

// SameAddresses reports whether two versions of a Node have the same addresses and Pod networks.
func SameAddresses(a, b *corev1.Node) bool {
	x := state.NodeOf(a)
	y := state.NodeOf(b)
	return slices.Equal(x.PodCIDRs, y.PodCIDRs) && slices.Equal(x.Addresses, y.Addresses)
}
