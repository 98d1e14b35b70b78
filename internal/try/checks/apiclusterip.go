package checks

import (
	"fmt"
	"slices"

	"towtank/internal/try/finding"
	"towtank/internal/try/policy"
)

var apiClusterIP = &Check{
	ID:     "policy-names-api-cluster-ip",
	Level:  finding.Warning,
	Doc:    "An egress rule names the ClusterIP of the API server, which policies never see.",
	Remedy: "Name the addresses and the port that kubectl get endpointslices kubernetes prints.",
	Run: func(p *Pass) {
		if p.Plan == nil {
			return
		}
		for _, r := range p.Rules(policy.Egress) {
			for _, b := range r.Networks.Blocks {
				if a := b.CIDR.Addr(); b.CIDR.IsSingleIP() && slices.Contains(p.APIServiceIPs(), a) {
					field := fmt.Sprintf("spec.egress[%d]", r.Index)
					p.Report(r.Policy.ID, field, "",
						"%s: %s: %s is the ClusterIP of the API server. Policies see the address "+
							"and port of its endpoints instead: kubectl get endpointslices kubernetes", r.Policy.ID,
						field,
						a)
				}
			}
		}
	},
}
