package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/pipeline"
	"towtank/scenarios/judge/failure"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// explainEgress explains a failed connection from a Pod whose Egress is not assigned to any node, or is on a node to
// which no tunnel leads. It returns no reason if no such Egress applies to the connection.
func (c *Cluster) explainEgress(x Connection) failure.Reason {
	pods := list[corev1.Pod](c.Objects, kube.KindPod)
	i := slices.IndexFunc(pods, func(p *corev1.Pod) bool { return objectKey(p) == x.From })
	if i < 0 || c.isNodeIP(x.To.Addr()) {
		return failure.Reason{}
	}
	for _, eg := range list[v1beta1.Egress](c.Objects, kube.KindEgress) {
		if !coversDestination(eg, x.To.Addr()) || !c.selects(eg, pods[i]) {
			continue
		}
		if len(eg.Status.Holders()) == 0 {
			return c.explainUnassignedEgress(eg, pods[i])
		}
		if why := explainMissingTunnel(eg, pods[i], x.End); why.Found() {
			return why
		}
	}
	return failure.Reason{}
}

// explainMissingTunnel explains why the Pod's own switch has dropped a packet for the Egress, if the holder is another
// node and reports that it has no tunnel. Otherwise it returns no reason.
func explainMissingTunnel(eg *v1beta1.Egress, pod *corev1.Pod, end End) failure.Reason {
	matched, byFlow := end.Event.(packet.Matched)
	lacksTunnel := slices.ContainsFunc(eg.Status.Conditions, func(c v1beta1.EgressCondition) bool {
		return c.Reason == v1beta1.ReasonNoTunnel || c.Warning == v1beta1.ReasonNoTunnel
	})
	holders := eg.Status.Holders()
	isEgressDrop := byFlow && matched.Flow.Table() == pipeline.TableEgressMark
	if !isEgressDrop || !lacksTunnel || slices.Contains(holders, pod.Spec.NodeName) {
		return failure.Reason{}
	}
	return failure.Dropped.Of(end.Node, eg.Name, v1beta1.ReasonNoTunnel).Textf(
		"%s leaves the cluster by Egress %s, whose address is on %s, but no tunnel leads there from %s. "+
			"Use the traffic mode hybrid or encap, or run the Pod on the holder",
		objectKey(pod), eg.Name, strings.Join(holders, " and "), pod.Spec.NodeName)
}

// coversDestination reports whether the Egress's spec.to includes the given destination address. An empty spec.to
// includes all addresses.
func coversDestination(eg *v1beta1.Egress, to netip.Addr) bool {
	has := func(cidr string) bool {
		network, err := netip.ParsePrefix(cidr)
		return err == nil && network.Contains(to)
	}
	return len(eg.Spec.To) == 0 || slices.ContainsFunc(eg.Spec.To,
		func(d v1beta1.EgressDestination) bool { return has(d.CIDR) && !slices.ContainsFunc(d.Except, has) })
}

// explainUnassignedEgress returns a sentence about an Egress that is not assigned to a node. The sentence gives the
// cause from the Egress's conditions, and the effect on the given Pod, which the Egress selects.
func (c *Cluster) explainUnassignedEgress(eg *v1beta1.Egress, pod *corev1.Pod) failure.Reason {
	ips := eg.IPs()
	why := c.AddressProblems(eg)
	missing := "no node has its address " + strings.Join(ips, " and ")
	if len(ips) == 0 {
		missing = "it has no address"
	}
	if !c.StrictEgress && (len(ips) == 0 || eg.Spec.FromPool(ips[0])) {
		source := "the address of its node"
		if c.NoSNAT {
			source = "its own address"
		}
		return why.Cause.Textf("%s leaves the cluster with %s, not by Egress %s: %s%s", objectKey(pod), source,
			eg.Name, missing, why.Text)
	}
	if len(ips) == 0 {
		return why.Cause.Textf("%s leaves the cluster by Egress %s, which has no address%s", objectKey(pod), eg.Name,
			why.Text)
	}
	return why.Cause.Textf("%s leaves the cluster by Egress %s, and %s%s", objectKey(pod), eg.Name, missing, why.Text)
}

// AddressProblems returns what the conditions of an Egress report about a missing address or node. The text is a
// sentence suffix that starts with ": ", or is empty.
func (c *Cluster) AddressProblems(eg *v1beta1.Egress) failure.Reason {
	text := ""
	var reasons []string
	for _, cond := range eg.Status.Conditions {
		aboutAddress := cond.Type == v1beta1.IPAssigned || cond.Type == v1beta1.IPAllocated
		if !aboutAddress || cond.Status != corev1.ConditionFalse {
			continue
		}
		reasons = append(reasons, cond.Reason)
		if !strings.HasPrefix(cond.Message, "no Node has") {
			text += ": " + cond.Message
		}
	}
	rangeCounts := map[string]int{} // a missing, an empty and a full pool have the same condition reason
	for _, a := range eg.Spec.Addresses() {
		if pool := c.pool(a.Pool); pool != nil {
			rangeCounts[a.Pool] = len(pool.Spec.IPRanges)
		}
	}
	return failure.EgressUnassigned.Of(eg.Name, len(eg.IPs()), rangeCounts, reasons).Textf("%s", text)
}

// Egresses explains the Egresses that have no effect or no node, with one sentence for each. withoutANode covers the
// Egresses that select a Pod but are not assigned to a node. withoutAPod covers the Egresses that select no Pod, and
// names any selector that matches nothing.
func (c *Cluster) Egresses() (withoutANode, withoutAPod []string) {
	pods := list[corev1.Pod](c.Objects, kube.KindPod)
	for _, eg := range list[v1beta1.Egress](c.Objects, kube.KindEgress) {
		i := slices.IndexFunc(pods, func(p *corev1.Pod) bool { return !p.Spec.HostNetwork && c.selects(eg, p) })
		onHost := slices.IndexFunc(pods, func(p *corev1.Pod) bool { return p.Spec.HostNetwork && c.selects(eg, p) })
		switch {
		case i < 0 && onHost >= 0:
			withoutAPod = append(withoutAPod, fmt.Sprintf("Egress %s applies to no Pod: it selects only Pods with "+
				"hostNetwork, such as %s, and they leave with their node's address", eg.Name, objectKey(pods[onHost])))
		case i < 0:
			why := c.explainUnmatchedSelector(eg)
			withoutAPod = append(withoutAPod, fmt.Sprintf("Egress %s applies to no Pod%s", eg.Name, why))
		case len(eg.Status.Holders()) == 0:
			withoutANode = append(withoutANode, c.explainUnassignedEgress(eg, pods[i]).Text)
		}
	}
	return withoutANode, withoutAPod
}

// explainUnmatchedSelector returns a sentence suffix that explains why an Egress selects no Pod. The suffix names the
// selector that matches nothing, and a similar existing label if there is one. If the Egress has no selector, the
// suffix says so.
func (c *Cluster) explainUnmatchedSelector(eg *v1beta1.Egress) string {
	to := eg.Spec.AppliedTo
	if to.PodSelector == nil && to.NamespaceSelector == nil {
		return ": its appliedTo has no selector"
	}
	namespaces := list[corev1.Namespace](c.Objects, kube.KindNamespace)
	scope := ""
	if s := to.NamespaceSelector; s != nil {
		if !slices.ContainsFunc(namespaces, func(ns *corev1.Namespace) bool { return matches(s, ns.Labels) }) {
			return fmt.Sprintf(": namespaceSelector %s matches no Namespace%s", metav1.FormatLabelSelector(s),
				closestLabelHint(s.MatchLabels, namespaces).Text)
		}
		if to.PodSelector == nil {
			return fmt.Sprintf(": the Namespaces with %s have none", metav1.FormatLabelSelector(s))
		}
		scope = " in the Namespaces with " + metav1.FormatLabelSelector(s)
	}
	return fmt.Sprintf(": podSelector %s matches none%s%s", metav1.FormatLabelSelector(to.PodSelector), scope,
		closestLabelHint(to.PodSelector.MatchLabels, list[corev1.Pod](c.Objects, kube.KindPod)).Text)
}

func (c *Cluster) selects(eg *v1beta1.Egress, pod *corev1.Pod) bool {
	to := eg.Spec.AppliedTo
	if to.PodSelector == nil && to.NamespaceSelector == nil {
		return false
	}
	if !matches(to.PodSelector, pod.Labels) {
		return false
	}
	if to.NamespaceSelector == nil {
		return true
	}
	return slices.ContainsFunc(list[corev1.Namespace](c.Objects, kube.KindNamespace), func(ns *corev1.Namespace) bool {
		return ns.Name == pod.Namespace && matches(to.NamespaceSelector, ns.Labels)
	})
}

// matches reports whether the selector s matches the labels l. A nil selector matches everything.
func matches(s *metav1.LabelSelector, l map[string]string) bool {
	if s == nil {
		return true
	}
	selector, err := metav1.LabelSelectorAsSelector(s)
	return err == nil && selector.Matches(labels.Set(l))
}
