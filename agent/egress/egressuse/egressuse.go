// Package egressuse finds the Egresses that no Pod uses, because they select none or because other Egresses override
// them. Its results only inform the operator, and never decide where a packet goes. Start with Find.
package egressuse

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
)

// Selects reports whether the Egress applies to the Pod, whose Namespace has the given labels.
func Selects(e *v1beta1.Egress, pod *corev1.Pod, namespaceLabels labels.Set) bool {
	to := e.Spec.AppliedTo
	hasEnded := pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
	if to == (v1beta1.AppliedTo{}) || pod.Spec.HostNetwork || hasEnded {
		return false
	}
	return selectorOf(to.PodSelector).Matches(labels.Set(pod.Labels)) &&
		selectorOf(to.NamespaceSelector).Matches(namespaceLabels)
}

// Trim returns a copy of the Pod with only the fields that this package reads.
func Trim(pod *corev1.Pod) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: pod.Namespace, Labels: pod.Labels},
		Spec:       corev1.PodSpec{HostNetwork: pod.Spec.HostNetwork},
		Status:     corev1.PodStatus{Phase: pod.Status.Phase},
	}
}

// selectorOf converts a selector of spec.appliedTo. A missing selector matches everything, and an invalid one nothing.
func selectorOf(s *metav1.LabelSelector) labels.Selector {
	if s == nil {
		return labels.Everything()
	}
	selector, err := metav1.LabelSelectorAsSelector(s)
	if err != nil {
		return labels.Nothing()
	}
	return selector
}

// destination is a parsed entry of spec.to.
type destination struct {
	network netip.Prefix
	except  []netip.Prefix
}

// destinationsOf returns the networks to which the Egress applies. Once it has addresses, only their IP families count.
func destinationsOf(e *v1beta1.Egress) (list []destination) {
	to := e.Spec.To
	if len(to) == 0 {
		to = []v1beta1.EgressDestination{{CIDR: "0.0.0.0/0"}, {CIDR: "::/0"}}
	}
	addresses := v1beta1.EgressStatus{EgressIPs: e.IPs()}
	for _, entry := range to {
		d := destination{network: parseNetwork(entry.CIDR)}
		for _, text := range entry.Except {
			d.except = append(d.except, parseNetwork(text))
		}
		if _, hasFamily := addresses.IPOf(d.network.Addr().Is6()); hasFamily || len(addresses.EgressIPs) == 0 {
			list = append(list, d)
		}
	}
	return list
}

func parseNetwork(text string) netip.Prefix {
	network, _ := netip.ParsePrefix(text) // The API server has validated it.
	return network.Masked()
}

// excludes reports whether one exception of d contains the whole given network.
func (d destination) excludes(network netip.Prefix) bool {
	contains := func(p netip.Prefix) bool { return p.Bits() <= network.Bits() && p.Overlaps(network) }
	return slices.ContainsFunc(d.except, contains)
}

// MatchLength returns the length of the longest prefix with which the Egress applies to the destination ip, or -1 if
// it does not apply.
func MatchLength(e *v1beta1.Egress, ip netip.Addr) int {
	length := -1
	for _, d := range destinationsOf(e) {
		if d.network.Contains(ip) && !d.excludes(netip.PrefixFrom(ip, ip.BitLen())) {
			length = max(length, d.network.Bits())
		}
	}
	return length
}

// CompareAge returns a negative number if a is older than b. Names decide between Egresses of the same second.
func CompareAge(a, b *v1beta1.Egress) int {
	return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.Name, b.Name))
}

// KeepsPods reports whether the Egress takes its Pods' traffic, if only to drop it. Without the setting strictEgress,
// Pods pass over an Egress whose pool addresses have no holder.
func KeepsPods(e *v1beta1.Egress, strictEgress bool) bool {
	isStatic := func(a v1beta1.EgressAddress) bool { return a.Pool == "" }
	return strictEgress || len(e.Status.Holders()) > 0 || slices.ContainsFunc(e.Spec.Addresses(), isStatic)
}

// overriders returns the names of the rivals that take all destinations away from the Egress e, or nil if e keeps any.
// The rivals are the Egresses that select the same Pod. Only older rivals with the same prefix count.
func overriders(e *v1beta1.Egress, rivals []*v1beta1.Egress, strictEgress bool) (names []string) {
	for _, own := range destinationsOf(e) {
		isLeftOver := func(network netip.Prefix) bool { return !own.excludes(network) }
		covers := func(d destination) bool {
			return d.network == own.network && !slices.ContainsFunc(d.except, isLeftOver)
		}
		i := slices.IndexFunc(rivals, func(r *v1beta1.Egress) bool {
			return CompareAge(r, e) < 0 && KeepsPods(r, strictEgress) && slices.ContainsFunc(destinationsOf(r), covers)
		})
		if i < 0 {
			return nil
		}
		names = append(names, rivals[i].Name)
	}
	return names
}
