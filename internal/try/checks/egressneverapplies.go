package checks

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
)

var egressNeverApplies = &Check{
	ID:     "egress-never-applies",
	Level:  finding.Warning,
	Doc:    "An Egress selects no Pod, no node can hold its address, or one of its destinations can match no packet.",
	Remedy: "Correct what the message names. Until then, these connections leave with another address.",
	Run: func(p *Pass) {
		for _, e := range p.Egresses {
			id, ips := "Egress "+e.Name, model.Addresses(e.IPs())
			selected := func(pod *model.Pod) bool { return e.Pods.Has(pod.Index) }
			applies := func(pod *model.Pod) bool { return selected(pod) && !pod.Network.HostNetwork }
			switch {
			case p.Namespace != "":
			case !slices.ContainsFunc(p.EveryPod, selected):
				p.Report(id, "spec.appliedTo", "", "%s: spec.appliedTo selects no Pod of the input", id)
			case !slices.ContainsFunc(p.EveryPod, applies):
				p.Report(id, "spec.appliedTo", "", "%s: spec.appliedTo selects only Pods with hostNetwork", id)
			}
			if !p.failuresAreErrors {
				reportEgressWithoutNode(p, e)
			}
			for i, d := range e.Spec.To {
				field := fmt.Sprintf("spec.to[%d]", i)
				for _, network := range policy.Prefixes(d.CIDR) {
					sameFamily := func(ip netip.Addr) bool { return ip.Is6() == network.Addr().Is6() }
					if slices.Contains(policy.Prefixes(d.Except...), network) {
						p.Report(id, field, "", "%s: %s: except removes all of %s", id, field, network)
					} else if len(ips) > 0 && !slices.ContainsFunc(ips, sameFamily) {
						p.Report(id, field, "", "%s: %s: the Egress has no address in the family of %s", id, field,
							network)
					}
				}
			}
		}
	},
}

// reportEgressWithoutNode adds a finding if the Egress selects a tested Pod, and no node holds its address. Its Pods
// may still reach the outside with their node's address, so a comparison would find no lost connection.
func reportEgressWithoutNode(p *Pass, e model.AppliedEgress) {
	isTested := func(pod *model.Pod) bool { return e.Pods.Has(pod.Index) && p.TestsNamespace(pod.Namespace) }
	if len(e.Status.Holders()) > 0 || !slices.ContainsFunc(p.EveryPod, isTested) {
		return
	}
	text := "no node holds its address"
	for _, condition := range e.Status.Conditions {
		if condition.Status == corev1.ConditionFalse && condition.Message != "" {
			text += ": " + condition.Message
			break
		}
	}
	id := "Egress " + e.Name
	p.Report(id, "spec", "no node", "%s: %s", id, text)
}
