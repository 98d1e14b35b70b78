package nodeconfig

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/internal/agent/misreport"
)

// WithOwnAddresses returns a copy of the Node in which no InternalIP is an Egress IP or a load-balancer IP; see package
// misreport. Pass the result to Learn.
//
// Such an InternalIP is one that Towtank has added to a link, or that the Node's annotation corrects. It is replaced by
// an address that the machine has: the one in the annotation, another InternalIP, or else the lowest address of the IP
// family, which the kubelet had chosen before. The addresses in preferred come before all of these.
func WithOwnAddresses(node *corev1.Node, list List, preferred ...netip.Addr) (*corev1.Node, error) {
	places, err := list(AllLinks)
	if err != nil {
		return nil, err
	}
	var own, added []netip.Addr
	for _, at := range places {
		if at.IsAdded {
			added = append(added, at.Subnet.Addr())
		} else if at.isUsable() {
			own = append(own, at.Subnet.Addr())
		}
	}
	slices.SortFunc(own, netip.Addr.Compare)
	published := misreport.Of(node)
	corrected := node.DeepCopy()
	for i, a := range node.Status.Addresses {
		ip, err := boundary.ParseAddr(a.Address)
		if err != nil || a.Type != corev1.NodeInternalIP || slices.Contains(own, ip) {
			continue
		}
		if !slices.Contains(added, ip) && !slices.Contains(own, published.Own(ip)) {
			continue // the machine may get this address later
		}
		candidates := slices.Concat(preferred, []netip.Addr{published.Own(ip)}, InternalIPs(node), own)
		fits := func(c netip.Addr) bool { return c.Is6() == ip.Is6() && slices.Contains(own, c) }
		corrected.Status.Addresses[i].Address = ""
		if first := slices.IndexFunc(candidates, fits); first >= 0 {
			corrected.Status.Addresses[i].Address = candidates[first].String()
		}
	}
	return corrected, nil
}
