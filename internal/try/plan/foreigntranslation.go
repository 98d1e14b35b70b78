package plan

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// translateForeignPolicies converts Cilium and Calico policies into the form that package policy evaluates, and stores
// each result in Foreign.Computed. It converts nothing in these cases:
//   - The plan is for testing a rollout.
//   - It is unclear which plugin enforces policies: the input also has Towtank, or has both Cilium and Calico.
//   - The input has an AdminNetworkPolicy or another object of that API group. The precedence of such policies depends
//     on the plugin's version.
func (p *Plan) translateForeignPolicies() {
	isCalico := func(o *untyped.Object) bool {
		return o.Group() == untyped.CalicoAPI || o.Group() == untyped.CalicoCRDAPI
	}
	isAdmin := func(o *untyped.Object) bool { return o.Group() == untyped.PolicyAPI }
	if p.Foreign == nil || p.RunsTowtank || p.rollout || slices.ContainsFunc(p.all, isAdmin) ||
		(p.RunsCilium && slices.ContainsFunc(p.all, isCalico)) {
		return
	}
	hasSets := slices.ContainsFunc(p.all, func(o *untyped.Object) bool {
		return strings.HasSuffix(o.Kind, "NetworkSet")
	})
	for i := range p.Foreign {
		f := &p.Foreign[i]
		o := p.customObjects[f.ID]
		origin := policy.Origin{ID: f.ID, Namespace: o.Namespace, UnknownLabels: controllerLabels,
			HasAPIAddress: len(p.APIServer) > 0, HasNetworkSets: hasSets || o.Live}
		spec, _ := json.Marshal(o.Map("spec")) // it came from JSON
		switch {
		case o.Map("spec") == nil || o.Fields["specs"] != nil:
		case o.Group() == ciliumAPI:
			f.Computed = policy.OfCilium(origin, spec)
		case isCalico(o) && !p.hasHostEndpoints:
			if _, ingress, egress := calicoScope(o, false); ingress || egress {
				f.Computed = policy.OfCalico(origin, spec, [2]bool{ingress, egress})
			}
		}
		if f.Computed == nil {
			continue
		}
		p.omittedCounts[omittedAs(o)]--
		if p.omittedCounts[omittedAs(o)] == 0 {
			delete(p.omittedCounts, omittedAs(o))
		}
		p.assume("the policies of %s are enforced with the plugin's default settings; their verdicts are computed, "+
			"and no packet confirms them", o.Group())
	}
}

// checkNamedServices warns about Cilium and Calico rules that name a Service which is not in the input. It warns only
// if the input has other Services in the same namespace. It skips system Services, and Services that an operator or an
// unrendered chart may create.
func (p *Plan) checkNamedServices() {
	for _, f := range p.Foreign {
		o := p.customObjects[f.ID]
		check := func(field, namespace, name string) {
			namespace = cmp.Or(namespace, o.Namespace)
			isServiceInNamespace := func(s *untyped.Object) bool {
				return s.Is(kube.KindService) && s.Namespace == namespace
			}
			isOfSystem := namespace == "kube-system" || (namespace == "default" && name == "kubernetes")
			if name != "" && !isOfSystem && p.byID["Service "+namespace+"/"+name] == nil &&
				slices.ContainsFunc(p.kept, isServiceInNamespace) &&
				p.possibleCreator(kube.KindService, namespace, untyped.Fields{"name": name}) == "" {
				p.warn(finding.MatchesNothing, o, field, "%s: %s: matches nothing: there is no Service %s/%s", f.ID,
					field, namespace, name)
				p.Findings[len(p.Findings)-1].Key = namespace + "/" + name
			}
		}
		for _, direction := range []string{"ingress", "egress"} {
			for i, rule := range o.Maps("spec", direction) {
				at := fmt.Sprintf("spec.%s[%d].", direction, i)
				for _, end := range []string{"source", "destination"} {
					service := rule.Map(end, "services")
					check(at+end+".services", service.Text("namespace"), service.Text("name"))
				}
				for _, to := range rule.Maps("toServices") {
					check(at+"toServices", to.Text("k8sService", "namespace"), to.Text("k8sService", "serviceName"))
				}
			}
		}
	}
}
