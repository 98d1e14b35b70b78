package pools

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/tables"
)

// network is what the cluster has addresses for already: its Nodes, Pods and Services. No pool gives one of them,
// whatever its ranges are: the packets to a node would go to the one that holds the address for an Egress.
type network struct {
	*tables.Tables
	clusterIPs map[netip.Addr]string // which Service has one
}

func newNetwork() *network {
	return &network{tables.New(&config.Config{}), map[netip.Addr]string{}}
}

// handle takes the event of a Node or Service, and reports whether any address is another one now.
func (n *network) handle(e boundary.ObjectEvent) bool {
	old := n.Apply(e)
	if e.Kind == boundary.KindNode {
		was, _ := old.(*corev1.Node)
		return !tables.SameAddresses(was, n.Nodes[e.Key])
	}
	was, _ := old.(*corev1.Service)
	before := clusterIPs(was)
	now := clusterIPs(n.Services[e.Key])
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

// owner says whose address of the cluster one is, "" if it is nobody's. An Egress that has been given an address keeps
// it when a Node names it as a further address of its own.
func (n *network) owner(ip netip.Addr, given bool) string {
	if svc := n.clusterIPs[ip]; svc != "" {
		return "the ClusterIP of Service " + svc
	}
	if nodes := n.NodesAt(ip); len(nodes) > 0 && !given {
		return "the address of Node " + nodes[0]
	}
	return n.OwnAddress(ip, "")
}

// families returns false for IPv4 and true for IPv6, as far as there are Pod networks of them; both if none is known.
func (n *network) families() []bool {
	has := map[bool]bool{}
	//determinism:ignore each family is noted by itself
	for _, node := range n.Nodes {
		for _, cidr := range tables.NodePodCIDRs(node) {
			has[cidr.Addr().Is6()] = true
		}
	}
	return slices.DeleteFunc([]bool{false, true}, func(v6 bool) bool { return len(has) > 0 && !has[v6] })
}

// lastOwned returns the last address of the Pod network that one is in, or the address itself.
func (n *network) lastOwned(ip netip.Addr) netip.Addr {
	for _, p := range tables.NodePodCIDRs(n.Nodes[n.NodeOfPods(ip)]) {
		if p.Contains(ip) {
			return lastOf(p)
		}
	}
	return ip
}

// overlap names the lowest address of a pool that belongs to a Node or to a Pod network, and whose it is; "" if there
// is none.
func (n *network) overlap(p *pool) string {
	var lowest netip.Addr
	look := func(ip netip.Addr) {
		if p.contains(ip) && n.OwnAddress(ip, "") != "" && (!lowest.IsValid() || ip.Less(lowest)) {
			lowest = ip
		}
	}
	for _, s := range p.spans {
		look(s.first)
	}
	//determinism:ignore the lowest address is the same in any order
	for _, node := range n.Nodes {
		for _, ip := range tables.NodeAddresses(node) {
			look(ip)
		}
		for _, cidr := range tables.NodePodCIDRs(node) {
			look(cidr.Addr())
			look(config.GatewayOf(cidr))
		}
	}
	if !lowest.IsValid() {
		return ""
	}
	return fmt.Sprintf("%s is %s", lowest, n.OwnAddress(lowest, ""))
}
