package egress

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/internal/status"
	"towtank/agent/tables"
)

// cardNodes indexes the subnets that the nodes publish in boundary.SubnetsAnnotation. A node with a single subnet
// publishes nothing, and neither does an agent without the setting assignBySubnet.
type cardNodes struct {
	nodesBySubnet *reads.Table[netip.Prefix, []string]
	nodesByLength *reads.Table[int, []string]
}

func newCardNodes(s *state.State) cardNodes {
	subnets := reads.Project(s.Nodes.Table, func(_ string, n *corev1.Node) (list []netip.Prefix, has bool) {
		for text := range strings.SplitSeq(n.Annotations[boundary.SubnetsAnnotation], ",") {
			if p, err := netip.ParsePrefix(text); err == nil && s.View.Cfg.AssignBySubnet {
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

// subnetsInPool is subnetsWith without the subnets that are wider than the given subnetInfo of the address's pool.
func (c cardNodes) subnetsInPool(ip netip.Addr, info *v1beta1.SubnetInfo) []netip.Prefix {
	return slices.DeleteFunc(c.subnetsWith(ip), func(p netip.Prefix) bool { return isWiderThanPool(p, info) })
}

// publishesCard reports whether the named node publishes a subnet that contains the address ip.
func (c cardNodes) publishesCard(node string, ip netip.Addr) bool {
	return slices.ContainsFunc(c.subnetsWith(ip), func(p netip.Prefix) bool {
		return slices.Contains(c.nodesBySubnet.Get(p), node)
	})
}

// lacksCard reports whether the named node has no card for an address of the group g, although another node of its
// pools has one. If no node has a card, the network must route the address, and all nodes are equally suitable. So are
// they for a pool with a VLAN, whose device each agent can create.
func (v *view) lacksCard(g *group, node string) bool {
	isRival := func(other string) bool { return other != node && v.isSelected(g.egress, other) }
	hasRival := func(p netip.Prefix) bool { return slices.ContainsFunc(v.cardNodes.nodesBySubnet.Get(p), isRival) }
	return slices.ContainsFunc(g.ips, func(ip netip.Addr) bool {
		if len(v.cardNodes.subnetsWith(ip)) == 0 {
			return false
		}
		var info *v1beta1.SubnetInfo
		if pool := v.Pools.Get(poolOf(g.egress, ip)); pool != nil {
			info = pool.SubnetInfo
		}
		if !slices.ContainsFunc(v.cardNodes.subnetsInPool(ip, info), hasRival) {
			return false
		}
		isTagged := info != nil && info.VLAN != 0
		return !isTagged && !v.hasCard(node, ip, info)
	})
}

// hasCard reports whether the named node has a card for the address ip. Of another node, it knows only the published
// subnets, and whether the transport address lies in a subnet that any node publishes.
func (v *view) hasCard(node string, ip netip.Addr, info *v1beta1.SubnetInfo) bool {
	if node == v.Cfg.NodeName {
		_, found := v.cardInPool(ip, info)
		return found
	}
	subnets := v.cardNodes.subnetsInPool(ip, info)
	isPublished := func(p netip.Prefix) bool { return slices.Contains(v.cardNodes.nodesBySubnet.Get(p), node) }
	if slices.ContainsFunc(subnets, isPublished) {
		return true
	}
	n := v.Nodes.Get(node)
	if n == nil {
		return false
	}
	transport, _ := n.Transport(ip.Is6())
	return slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(transport) })
}

// publishSubnets registers a writer that keeps boundary.SubnetsAnnotation of this node's Node up to date.
func (v *view) publishSubnets(env *tables.Env) {
	own := reads.Project(state.Of(env).Nodes.Table,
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
