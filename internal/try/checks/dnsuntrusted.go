package checks

import "towtank/internal/try/finding"

var dnsUntrusted = &Check{
	ID:     "dns-answers-missing",
	Level:  finding.Warning,
	Doc:    "A workload has rules with domainNames, and may get no answer from a resolver that the agents trust.",
	Remedy: "Add the resolver to the agents' setting resolvers, and let it reach its upstream servers.",
	Run: func(p *Pass) {
		if why := p.Lookups.UpstreamDoubt; why != nil {
			p.Report("", "", "", "rules with domainNames may allow nothing. %s", why.Text())
		}
		for _, w := range p.Tested() {
			if why := p.Lookups.Untrusted[w]; why != nil {
				p.ReportFor(w, "", "rules with domainNames may allow nothing for ", ". "+why.Text())
			}
		}
	},
}
