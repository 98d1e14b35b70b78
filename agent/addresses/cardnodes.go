package addresses

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/status"
	"towtank/datapath"
)

// cardNodes indexes the subnets that the nodes publish in boundary.SubnetsAnnotation. A node with a single subnet
// publishes nothing.
type cardNodes struct {
	nodesBySubnet *reads.Table[netip.Prefix, []string]
	nodesByLength *reads.Table[int, []string]
}

func newCardNodes(s *state.State) cardNodes {
	subnets := reads.Project(s.Nodes.Table, func(_ string, n *corev1.Node) (list []netip.Prefix, has bool) {
		for text := range strings.SplitSeq(n.Annotations[boundary.SubnetsAnnotation], ",") {
			if p, err := netip.ParsePrefix(text); err == nil {
				list = append(list, p.Masked())
			}
		}
		return list, len(list) > 0
	})
	bySubnet := func(node string, list []netip.Prefix, add func(netip.Prefix, string)) {
		for _, p := range list {
			add(p, node)
		}
	}
	byLength := func(node string, list []netip.Prefix, add func(int, string)) {
		for _, p := range list {
			add(p.Bits(), node)
		}
	}
	return cardNodes{reads.Index(subnets, strings.Compare, bySubnet), reads.Index(subnets, strings.Compare, byLength)}
}

// subnetsWith returns the published subnets that contain the address ip.
func (c cardNodes) subnetsWith(ip netip.Addr) (subnets []netip.Prefix) {
	for _, bits := range reads.Keys(c.nodesByLength.Keyed, cmp.Compare) {
		if p, err := ip.Prefix(bits); err == nil && c.nodesBySubnet.Has(p) {
			subnets = append(subnets, p)
		}
	}
	return subnets
}

// publishedNetworks returns the subnets of another node that may contain the address ip, whose pool has the given
// subnetInfo. The names of the devices are placeholders.
//
// A node does not publish the subnet of its uplink. That is this node's own, if it contains the other's transport
// address. Otherwise it is taken to be any published subnet that does.
func (v *view) publishedNetworks(node string, ip netip.Addr, info *v1beta1.SubnetInfo) nodeNetworks {
	n := nodeNetworks{uplink: "uplink"}
	add := func(link string, p netip.Prefix) {
		n.Subnets = append(n.Subnets, datapath.LinkSubnet{Link: link, Prefix: p})
	}
	var transport netip.Addr
	if object := v.Nodes.Get(node); object != nil {
		transport, _ = object.Transport(ip.Is6())
	}
	own := v.Cfg.TransportSubnet(ip.Is6())
	if own.Contains(transport) {
		add(n.uplink, own)
	}
	for _, p := range v.cardNodes.subnetsWith(ip) {
		switch {
		case slices.Contains(v.cardNodes.nodesBySubnet.Get(p), node):
			add("card", p)
		case p.Contains(transport) && !own.Contains(transport) && !isWiderThanPool(p, info):
			add(n.uplink, p)
		}
	}
	return n
}

// lacksCard reports whether the named node has no card for an address of the group g, although another node of its
// pools has one. If no node has a card, the network must route the address, and all nodes are equally suitable. So are
// they for a pool with a VLAN, whose device each agent can create.
func (v *view) lacksCard(g *group, node string) bool {
	return slices.ContainsFunc(g.ips, func(ip netip.Addr) bool {
		subnets := v.cardNodes.subnetsWith(ip)
		if len(subnets) == 0 {
			return false
		}
		isRival := func(other string) bool {
			return other != node && v.isSelected(g.egress, other) && v.attachmentOn(other, ip).subnet.IsValid()
		}
		hasRival := func(p netip.Prefix) bool {
			if isWiderThanPool(p, v.subnetInfo(ip)) {
				return false // Every node may have such a network, and none needs to be examined.
			}
			return slices.ContainsFunc(v.cardNodes.nodesBySubnet.Get(p), isRival)
		}
		if !slices.ContainsFunc(subnets, hasRival) {
			return false
		}
		a := v.attachmentOn(node, ip)
		return !a.subnet.IsValid() && a.vlan == 0
	})
}

// publishSubnets registers a writer that keeps boundary.SubnetsAnnotation of this node's Node up to date.
func (v *view) publishSubnets(env *concern.Env) {
	own := reads.Project(env.Nodes.Table,
		func(name string, n *corev1.Node) (*corev1.Node, bool) { return n, name == v.Cfg.NodeName })
	want := func(node *corev1.Node) (*corev1.Node, func()) {
		list := v.publishedSubnets()
		if !v.Synced(state.Addresses) || node.Annotations[boundary.SubnetsAnnotation] == list {
			return nil, nil
		}
		node = node.DeepCopy()
		if list == "" {
			delete(node.Annotations, boundary.SubnetsAnnotation)
		} else {
			metav1.SetMetaDataAnnotation(&node.ObjectMeta, boundary.SubnetsAnnotation, list)
		}
		return node, nil
	}
	status.NewWriter(env, status.Statuses[*corev1.Node]{Kind: boundary.KindNode, Objects: own, Want: want})
}

// publishedSubnets returns the value of boundary.SubnetsAnnotation for this node.
func (v *view) publishedSubnets() string {
	var list []string
	for _, s := range v.networks.Get().Subnets {
		if s.Prefix != v.Cfg.TransportSubnet(s.Prefix.Addr().Is6()) {
			list = append(list, s.Prefix.String())
		}
	}
	slices.Sort(list)
	return strings.Join(slices.Compact(list), ",")
}
