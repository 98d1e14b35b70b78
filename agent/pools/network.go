package pools

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/state"
)

// network tracks the addresses that the cluster already uses for Nodes, Pod networks and ClusterIPs. The controller
// never allocates these addresses, even if a pool's ranges include them. If a node's address became an Egress IP, for
// example, packets for that node could go to the node that holds the Egress IP instead.
type network struct {
	*state.State
	clusterIPs map[netip.Addr]string // the key of the Service that has each ClusterIP
}

func newNetwork() *network {
	return &network{state.New(&config.Config{}), map[netip.Addr]string{}}
}

// handle applies the event of a Node or Service, and reports whether any of its addresses changed.
func (n *network) handle(e boundary.ObjectEvent) bool {
	old := n.Apply(e)
	if e.Kind == boundary.KindNode {
		was, _ := old.(*corev1.Node)
		return !sameAddresses(state.NodeOf(was), state.NodeOf(n.Nodes.Peek(e.Key)))
	}
	was, _ := old.(*corev1.Service)
	before := clusterIPs(was)
	now := clusterIPs(n.Services.Peek(e.Key))
	for _, ip := range before {
		if n.clusterIPs[ip] == e.Key {
			delete(n.clusterIPs, ip)
		}
	}
	for _, ip := range now {
		n.clusterIPs[ip] = e.Key
	}
	return !slices.Equal(before, now)
}

// noteHolder applies the status of an Egress, or of a Service in that form. eg is nil if the object is gone. If a Node
// later reports an address that it holds as its InternalIP, the address stays allocated; see package misreport.
func (n *network) noteHolder(key string, eg *v1beta1.Egress) {
	n.Apply(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: key, Object: eg})
}

func clusterIPs(s *corev1.Service) []netip.Addr {
	var out []netip.Addr
	if s == nil {
		return nil
	}
	for _, text := range s.Spec.ClusterIPs {
		if ip, err := boundary.ParseAddr(text); err == nil { // a headless Service has None
			out = append(out, ip)
		}
	}
	return out
}

// owner describes the Node, Pod network or Service that the address ip belongs to, or returns "" if there is none. The
// caller sets isAllocated if an Egress already has the address. In that case, a Node counts as the owner only if ip is
// its transport address.
func (n *network) owner(ip netip.Addr, isAllocated bool) string {
	if svc := n.clusterIPs[ip]; svc != "" {
		return "the ClusterIP of Service " + svc
	}
	if nodes := n.View.NodesAt.Get(ip); len(nodes) > 0 && !isAllocated {
		return "the address of Node " + nodes[0]
	}
	return n.View.OwnAddress(ip, "")
}

// families returns the IP families of the Nodes' Pod networks, as false for IPv4 and true for IPv6. It returns both if
// no Pod network is known.
func (n *network) families() []bool {
	has := map[bool]bool{}
	//determinism:ignore each family is noted by itself
	for _, node := range n.Nodes.All() {
		for _, cidr := range state.NodeOf(node).PodCIDRs {
			has[cidr.Addr().Is6()] = true
		}
	}
	return slices.DeleteFunc([]bool{false, true}, func(v6 bool) bool { return len(has) > 0 && !has[v6] })
}

// lastOwned returns the last address of the Pod network that contains ip, or ip itself if there is no such network.
func (n *network) lastOwned(ip netip.Addr) netip.Addr {
	for _, p := range state.NodeOf(n.Nodes.Peek(n.View.NodeOfPods(ip))).PodCIDRs {
		if p.Contains(ip) {
			return lastOf(p)
		}
	}
	return ip
}

// overlap describes the lowest address in the pool that belongs to a Node or a Pod network, or returns "" if there is
// none.
func (n *network) overlap(p *pool) string {
	var lowest netip.Addr
	look := func(ip netip.Addr) {
		if p.contains(ip) && n.View.OwnAddress(ip, "") != "" && (!lowest.IsValid() || ip.Less(lowest)) {
			lowest = ip
		}
	}
	for _, s := range p.spans {
		look(s.first)
	}
	//determinism:ignore the lowest address is the same in any order
	for _, node := range n.Nodes.All() {
		for _, ip := range state.NodeOf(node).Addresses {
			look(ip)
		}
		for _, cidr := range state.NodeOf(node).PodCIDRs {
			look(cidr.Addr())
			look(config.GatewayOf(cidr))
		}
	}
	if !lowest.IsValid() {
		return ""
	}
	return fmt.Sprintf("%s is %s", lowest, n.View.OwnAddress(lowest, ""))
}

// sameAddresses reports whether two versions of a Node have the same addresses and Pod networks.
func sameAddresses(a, b *state.Node) bool {
	return slices.Equal(a.PodCIDRs, b.PodCIDRs) && slices.Equal(a.Addresses, b.Addresses)
}
