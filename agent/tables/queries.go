package tables

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/internal/state"
)

// AllSynced reports whether the initial list of each of kinds has been delivered.
func (t *Tables) AllSynced(kinds ...string) bool {
	v := t.view()
	return !slices.ContainsFunc(kinds, func(kind string) bool { return !v.Synced(kind) && !t.Synced[kind] })
}

// OFPort returns the OpenFlow port number of the bridge port name, or 0 if it has none.
func (t *Tables) OFPort(name string) uint32 {
	if s := state.Of(t); s != nil && s.Live {
		return s.Ports.Get(name).OFPort
	}
	return t.Ports[name].OFPort
}

// ThisNode returns the agent's own Node object, or nil if it is not known.
func (t *Tables) ThisNode() *corev1.Node { return t.Nodes[t.Cfg.NodeName] }

// NodesAt returns the sorted names of the Nodes that have the address a.
func (t *Tables) NodesAt(a netip.Addr) []string { return t.view().NodesAt.Get(a) }

// NodeOfPods returns the name of the Node whose Pod CIDR contains a, or "" if there is none.
func (t *Tables) NodeOfPods(a netip.Addr) string { return t.view().NodeOfPods(a) }

// NodeOfPooled returns the node of the Pod to which an IPPool has allocated a, or "" if there is none.
func (t *Tables) NodeOfPooled(a netip.Addr) string { return t.View().NodeOfPooled(a) }

// CutOff reports whether tunnels do not work on this node although some other nodes are reachable only by tunnel.
func (t *Tables) CutOff() bool { return t.View().CutOff() }

// OwnAddress checks whether ip conflicts with an address that the cluster uses: another Node's transport address, a Pod
// CIDR or a Service CIDR. It returns a description of the conflict, or "" if node may hold ip for an Egress or a load
// balancer.
func (t *Tables) OwnAddress(ip netip.Addr, node string) string { return t.view().OwnAddress(ip, node) }

// Balancing filters nodes to those that may hold a load balancer address of service. These are all nodes, unless the
// Service has externalTrafficPolicy Local, which requires a local endpoint.
func (t *Tables) Balancing(service string, nodes []string) []string {
	return t.View().Balancing(service, nodes)
}

// Spokesman elects the live node that records Events about name, an object that belongs to no node. Agents that see the
// same members elect the same node: the one with the highest Weight.
func (t *Tables) Spokesman(name string) string { return state.ElectReporter(name, t.Alive) }

// Weight returns the rendezvous hash of key and node. The node with the highest weight is preferred for key.
func Weight(key, node string) uint64 { return state.Weight(key, node) }

// NodePortAddresses returns the addresses of this node on which NodePorts are served.
func NodePortAddresses(t *Tables) []netip.Addr { return slices.Clone(t.View().NodePortAddresses()) }

// ServiceOfSlice returns the namespace/name of the Service that owns s, or "" if there is none or it is headless.
func ServiceOfSlice(s *discoveryv1.EndpointSlice) string { return state.ServiceOfSlice(s) }

// EgressAddresses returns the IP addresses that e currently has or requests. It returns nil if e is nil.
func EgressAddresses(e *v1beta1.Egress) []netip.Addr { return state.EgressAddresses(e) }

// NodeAddresses returns the InternalIP and ExternalIP addresses in the status of n.
func NodeAddresses(n *corev1.Node) []netip.Addr { return state.NodeOf(n).Addresses }

// NodeTransport returns the first InternalIP of n in the IP family that v6 selects, and whether there is one.
func NodeTransport(n *corev1.Node, v6 bool) (netip.Addr, bool) { return state.NodeOf(n).Transport(v6) }

// NodePodCIDRs returns the Pod CIDRs of a node.
func NodePodCIDRs(n *corev1.Node) []netip.Prefix { return state.NodeOf(n).PodCIDRs }

// SameAddresses reports whether two versions of a Node have the same addresses and Pod networks.
func SameAddresses(a, b *corev1.Node) bool {
	x := state.NodeOf(a)
	y := state.NodeOf(b)
	return slices.Equal(x.PodCIDRs, y.PodCIDRs) && slices.Equal(x.Addresses, y.Addresses)
}
