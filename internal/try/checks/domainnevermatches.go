package checks

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/sim/dns"
)

var domainNeverMatches = &Check{
	ID:    "domain-name-never-matches",
	Level: finding.Warning,
	Doc: "An entry of domainNames is not a name that clients look up, such as an address or the short name of " +
		"a Service.",
	Remedy: "Use the full name that the message gives, or a rule with networks.",
	Run: func(p *Pass) {
		if p.Plan == nil || len(p.ToDomains) == 0 {
			return
		}
		isAllowed := func(svc *corev1.Service) bool { return !p.PodsWithRuleFor(p.FullName(svc)).Empty() }
		unnamed := slices.DeleteFunc(p.Aliases(), isAllowed)
		for _, x := range p.ToDomains {
			report := func(key, format string, a ...any) {
				field := fmt.Sprintf("spec.egress[%d]", x.Index)
				p.Report(x.Policy.ID, field, key, "%s: %s: %s", x.Policy.ID, field, fmt.Sprintf(format, a...))
			}
			for _, entry := range x.Domains {
				if !names.IsDomain(entry) {
					report(entry, "%.80s is not a domain name, and is not tested. To allow an address, use networks",
						entry)
				} else if svc := p.ServiceNamed(strings.TrimSuffix(entry, ".svc")); svc != nil {
					report(entry, "%s does not match Service %s, for which clients look up %s", entry, model.Key(svc),
						p.FullName(svc))
				}
			}
			for _, svc := range unnamed {
				if target := dns.Key(svc.Spec.ExternalName); x.HasDomain(target) && p.TestsNamespace(svc.Namespace) {
					report(model.Key(svc),
						"the rule allows %s, but not its alias, Service %s. For clients of the Service, "+
							"add %s", target, model.Key(svc), p.FullName(svc))
				}
			}
		}
	},
}
