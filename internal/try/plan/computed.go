package plan

import (
	"encoding/json"
	"slices"
	"strings"

	"towtank/internal/try/policy"
)

// computeForeign translates the policies of Cilium or Calico. It translates none if the input does not show which
// plugin enforces policies, or has admin policies, whose place among the others depends on the plugin's version.
func (p *Plan) computeForeign() {
	isCalico := func(o *object) bool { return o.group() == calicoAPI || o.group() == calicoCRDAPI }
	isAdmin := func(o *object) bool { return o.group() == policyAPI }
	if p.Foreign == nil || p.RunsTowtank || p.rollout || slices.ContainsFunc(p.all, isAdmin) ||
		p.RunsCilium && slices.ContainsFunc(p.all, isCalico) {
		return
	}
	hasSets := slices.ContainsFunc(p.all, func(o *object) bool { return strings.HasSuffix(o.kind, "NetworkSet") })
	for i := range p.Foreign {
		f := &p.Foreign[i]
		o := p.sources[f.ID]
		origin := policy.Origin{ID: f.ID, Namespace: o.namespace, UnknownLabels: controllerLabels,
			HasAPIAddress: len(p.APIServer) > 0, HasNetworkSets: hasSets || o.live}
		spec, _ := json.Marshal(o.Map("spec")) // it came from JSON
		switch {
		case o.Map("spec") == nil || o.Fields["specs"] != nil:
		case o.group() == ciliumAPI:
			f.Computed = policy.OfCilium(origin, spec)
		case isCalico(o) && !p.hostEndpoints:
			if _, ingress, egress := calico(o, false); ingress || egress {
				f.Computed = policy.OfCalico(origin, spec, [2]bool{ingress, egress})
			}
		}
		if f.Computed == nil {
			continue
		}
		if p.left[o.leftAs()]--; p.left[o.leftAs()] == 0 {
			delete(p.left, o.leftAs())
		}
		p.assume("the policies of %s are enforced with the plugin's default settings; their verdicts are computed, "+
			"and no packet confirms them", o.group())
	}
}
