package nodeconfig

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/nodes/misreport"
	"towtank/agent/state"
)

// WithOwnAddresses returns a copy of the Node in which no InternalIP is an Egress IP or a load-balancer IP; see package
// misreport. Pass the result to Learn.
//
// Such an InternalIP is one that Towtank has added to a link, or that the Node's annotation corrects. It is replaced by
// an address that the machine has: the one in the annotation, another InternalIP, the lowest address on the same
// link, or else the lowest address outside the Pod CIDRs. The addresses in preferred come before all of these.
func WithOwnAddresses(node *corev1.Node, list List, preferred ...netip.Addr) (*corev1.Node, error) {
	places, err := list(AllLinks)
	if err != nil {
		return nil, err
	}
	own := ownAddresses(node, places, AllLinks)
	added := map[netip.Addr]string{} // the link of each address
	for _, at := range places {
		if at.IsAdded {
			added[at.Subnet.Addr()] = at.Link
		}
	}
	published := misreport.Of(node)
	corrected := node.DeepCopy()
	for i, a := range node.Status.Addresses {
		ip, err := boundary.ParseAddr(a.Address)
		if err != nil || a.Type != corev1.NodeInternalIP || slices.Contains(own, ip) {
			continue
		}
		link, isAdded := added[ip]
		if !isAdded && !slices.Contains(own, published.Own(ip)) {
			continue // the machine may get this address later
		}
		candidates := slices.Concat(preferred, []netip.Addr{published.Own(ip)}, InternalIPs(node),
			ownAddresses(node, places, link), own)
		fits := func(c netip.Addr) bool { return c.Is6() == ip.Is6() && slices.Contains(own, c) }
		corrected.Status.Addresses[i].Address = ""
		if first := slices.IndexFunc(candidates, fits); first >= 0 {
			corrected.Status.Addresses[i].Address = candidates[first].String()
		}
	}
	return corrected, nil
}

// ownAddresses returns the sorted addresses of a link, or of AllLinks, that can be the node's own.
func ownAddresses(node *corev1.Node, places []Place, link string) (own []netip.Addr) {
	podCIDRs := state.NodeOf(node).PodCIDRs
	for _, at := range places {
		ip := at.Subnet.Addr()
		isForPods := slices.ContainsFunc(podCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(ip) })
		if at.isUsable() && !isForPods && (link == AllLinks || at.Link == link) {
			own = append(own, ip)
		}
	}
	slices.SortFunc(own, netip.Addr.Compare)
	return own
}
