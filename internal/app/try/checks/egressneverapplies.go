package checks

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/internal/app/try/finding"
	"towtank/internal/app/try/model"
	"towtank/internal/app/try/policy"
)

var egressNeverApplies = &Check{
	ID:     "egress-never-applies",
	Level:  finding.Warning,
	Doc:    "An Egress selects no Pod, or one of its destinations can match no packet.",
	Remedy: "Correct appliedTo or to. Until then, these connections leave with another address.",
	Run: func(p *Pass) {
		for _, e := range p.Egresses {
			id, ips := "Egress "+e.Name, model.Addresses(e.IPs())
			selected := func(pod *model.Pod) bool { return e.Pods.Has(pod.Index) }
			if p.Namespace == "" && !slices.ContainsFunc(p.EveryPod, selected) {
				p.Report(id, "spec.appliedTo", "", "%s: spec.appliedTo selects no Pod of the input", id)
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
