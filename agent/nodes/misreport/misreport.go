// Package misreport corrects the InternalIP of a Node whose kubelet reports an Egress IP or a load-balancer IP as the
// node's address. Talos does that, because it chooses the machine's lowest address again whenever one appears.
//
// The node's agent keeps its former address, and publishes the correction in an annotation of the Node. A correction
// names the reported address, so it has no effect once the kubelet reports another one.
package misreport

import (
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// Annotation is the Node annotation that lists corrections in the form REPORTED=OWN, separated by commas.
const Annotation = "towtank.io/corrected-addresses"

// Correction says that a node has the address Own, although its kubelet reports the InternalIP Reported.
type Correction struct{ Reported, Own netip.Addr }

// List is a list of corrections. If several have the same reported address, the first one counts.
type List []Correction

// Of returns the corrections in the Node's annotation. It skips the ones that are not two addresses of one IP family.
func Of(node *corev1.Node) (list List) {
	text, has := node.Annotations[Annotation]
	if !has {
		return nil
	}
	for item := range strings.SplitSeq(text, ",") {
		left, right, _ := strings.Cut(item, "=")
		reported, _ := netip.ParseAddr(left)
		own, _ := netip.ParseAddr(right)
		if own.IsGlobalUnicast() && own.BitLen() == reported.BitLen() {
			list = append(list, Correction{reported, own})
		}
	}
	return list
}

// Own returns the address that the given InternalIP stands for. Without a correction, that is the address itself.
func (l List) Own(reported netip.Addr) netip.Addr {
	for _, c := range l {
		if c.Reported == reported {
			return c.Own
		}
	}
	return reported
}

// String returns the value of the annotation.
func (l List) String() string {
	var items []string
	for _, c := range l {
		items = append(items, c.Reported.String()+"="+c.Own.String())
	}
	return strings.Join(items, ",")
}
