package tables

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/state"
)

// AllSynced reports whether the agent has received the initial list of objects for each of the given kinds.
func (t *Tables) AllSynced(kinds ...string) bool {
	v := t.view()
	return !slices.ContainsFunc(kinds, func(kind string) bool { return !v.Synced(kind) && !t.Synced[kind] })
}

// OFPort returns the OpenFlow port number of the named port of the bridge, or 0 if the port has none.
func (t *Tables) OFPort(name string) uint32 {
	if s := state.Of(t); s != nil && s.Live {
		return s.Ports.Get(name).OFPort
	}
	return t.Ports[name].OFPort
}

// ThisNode returns the agent's own Node object, or nil if it is not known.
func (t *Tables) ThisNode() *corev1.Node { return t.Nodes[t.Cfg.NodeName] }

// NodesAt returns the sorted names of the Nodes that have the given address.
func (t *Tables) NodesAt(a netip.Addr) []string { return t.view().NodesAt.Get(a) }

// NodeOfPods returns the name of the Node whose Pod CIDR contains the given address, or "" if there is none.
func (t *Tables) NodeOfPods(a netip.Addr) string { return t.view().NodeOfPods(a) }

// NodeOfPooled looks up the Pod to which an IPPool has allocated the given address, and returns the name of that Pod's
// node. It returns "" if there is no such Pod.
func (t *Tables) NodeOfPooled(a netip.Addr) string { return t.View().NodeOfPooled(a) }

// CutOff reports whether this node cannot reach the Pods of some other nodes, because reaching them needs a tunnel and
// tunnels do not work on this node.
func (t *Tables) CutOff() bool { return t.View().CutOff() }

// OwnAddress checks whether the named node may hold the given IP address for an Egress or a load balancer, and returns
// "" if so. Otherwise it returns a description of the conflict: the IP is another Node's transport address, or is in a
// Pod CIDR or a Service CIDR.
func (t *Tables) OwnAddress(ip netip.Addr, node string) string { return t.view().OwnAddress(ip, node) }

// Balancing returns those of the given nodes that may hold a load balancer address of the Service with the given
// namespace/name. With externalTrafficPolicy Cluster, all nodes qualify. With Local, only the nodes with a ready
// endpoint do. If no given node has a ready endpoint, a terminating endpoint that is still serving counts too.
func (t *Tables) Balancing(service string, nodes []string) []string {
	return t.View().Balancing(service, nodes)
}

// Spokesman elects one live node to record the Kubernetes Events about the named object. Use it for objects that belong
// to no particular node. It picks the node with the highest Weight for the object's name, so all agents that see the
// same live nodes pick the same node.
func (t *Tables) Spokesman(name string) string { return state.ElectReporter(name, t.Alive) }

// Weight returns the rendezvous hash of the given key and node name. Among several nodes, the one with the highest
// weight is preferred for that key.
func Weight(key, node string) uint64 { return state.Weight(key, node) }

// NodePortAddresses returns the addresses of this node on which NodePorts are served.
func NodePortAddresses(t *Tables) []netip.Addr { return slices.Clone(t.View().NodePortAddresses()) }

// ServiceOfSlice returns the namespace/name of the Service that owns the EndpointSlice. It returns "" if there is no
// such Service, or if the Service is headless.
func ServiceOfSlice(s *discoveryv1.EndpointSlice) string { return state.ServiceOfSlice(s) }

// EgressAddresses returns the distinct IP addresses in the spec and the status of the Egress, including an allocated
// address that only its conditions still record. It returns nil for a nil Egress.
func EgressAddresses(e *v1beta1.Egress) []netip.Addr { return state.EgressAddresses(e) }

// NodeAddresses returns the InternalIP and ExternalIP addresses in the status of n, and its transport addresses.
func NodeAddresses(n *corev1.Node) []netip.Addr { return state.NodeOf(n).Addresses }

// NodeTransport returns the Node's transport address of one IP family: IPv6 if v6 is true, or else IPv4. That is
// the address of its transportInterface, or else its first InternalIP. It returns false if there is none.
func NodeTransport(n *corev1.Node, v6 bool) (netip.Addr, bool) { return state.NodeOf(n).Transport(v6) }

// NodePodCIDRs returns the Pod CIDRs of a node.
func NodePodCIDRs(n *corev1.Node) []netip.Prefix { return state.NodeOf(n).PodCIDRs }

// SameAddresses reports whether two versions of a Node have the same addresses and Pod networks.
func SameAddresses(a, b *corev1.Node) bool {
	x := state.NodeOf(a)
	y := state.NodeOf(b)
	return slices.Equal(x.PodCIDRs, y.PodCIDRs) && slices.Equal(x.Addresses, y.Addresses)
}
