package explain

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/failure"
	"towtank/sim/kube"
)

// WhyNotFrom explains why the server of the connection x saw the source x.Seen, and not the given Egress IP. It returns
// no reason if the client is not a Pod, or if no Egress has that IP.
func (c *Cluster) WhyNotFrom(x Connection, egressIP netip.Addr) failure.Reason {
	pod := c.pod(x.From)
	if pod == nil {
		return failure.Reason{}
	}
	eg := c.egressWith(egressIP, pod)
	actual := c.egressWith(x.Seen, pod)
	switch {
	case eg == nil:
		return failure.Reason{}
	case pod.Spec.HostNetwork:
		return failure.HostNetwork.Of(eg.Name).Textf(
			"Egress %s does not apply to Pod %s, which has hostNetwork", eg.Name, x.From)
	case !c.selects(eg, pod):
		to := eg.Spec.AppliedTo
		cause := failure.EgressNotSelecting.Of(eg.Name, to.PodSelector, to.NamespaceSelector, pod.Labels)
		return cause.Textf("Egress %s does not select Pod %s: %s", eg.Name, x.From, selectionRemedy(eg, pod))
	case !coversDestination(eg, x.To.Addr()):
		return failure.EgressNotCovering.Of(eg.Name).Textf(
			"Egress %s does not apply to the destination %s. Add it to spec.to", eg.Name, x.To.Addr())
	case len(eg.Status.Holders()) == 0:
		return c.explainUnassignedEgress(eg, pod)
	case actual != nil && actual.Name != eg.Name && c.selects(actual, pod):
		return failure.EgressOverlap.Of(eg.Name, actual.Name).Textf(
			"Egresses %s and %s both select Pod %s, and %[2]s was used", eg.Name, actual.Name, x.From)
	}
	return failure.EgressNotUsed.Of(eg.Name).Textf(
		"Egress %s selects Pod %s now, but this connection did not use %s", eg.Name, x.From, egressIP)
}

// egressWith returns an Egress that has the address ip, or nil. If several share the address, it prefers an Egress that
// selects the Pod.
func (c *Cluster) egressWith(ip netip.Addr, pod *corev1.Pod) (found *v1beta1.Egress) {
	for _, eg := range list[v1beta1.Egress](c.Objects, kube.KindEgress) {
		hasIP := slices.ContainsFunc(eg.IPs(), func(text string) bool { return equalsIP(text, ip) })
		if hasIP && (found == nil || c.selects(eg, pod)) {
			found = eg
		}
	}
	return found
}

// selectionRemedy names the selector of an Egress that excludes the Pod, and says what to change.
func selectionRemedy(eg *v1beta1.Egress, pod *corev1.Pod) string {
	to := eg.Spec.AppliedTo
	switch {
	case to.PodSelector == nil && to.NamespaceSelector == nil:
		return "spec.appliedTo is empty. Add a podSelector or a namespaceSelector"
	case !matches(to.PodSelector, pod.Labels):
		return fmt.Sprintf("podSelector is %s, and the Pod's labels are %s. Label the Pod, or change spec.appliedTo",
			metav1.FormatLabelSelector(to.PodSelector), labels.FormatLabels(pod.Labels))
	}
	return fmt.Sprintf("namespaceSelector is %s. Label the Namespace %s, or change spec.appliedTo",
		metav1.FormatLabelSelector(to.NamespaceSelector), pod.Namespace)
}
