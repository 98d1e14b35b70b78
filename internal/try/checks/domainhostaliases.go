package checks

import (
	"towtank/internal/try/finding"
	"towtank/lib/lists"
)

var domainInHostAliases = &Check{
	ID:     "domain-name-in-host-aliases",
	Level:  finding.Warning,
	Doc:    "A rule has a domain name that the Pod never looks up, because it is in its hostAliases.",
	Remedy: "Allow the address with networks.",
	Run: func(p *Pass) {
		if p.Plan == nil {
			return
		}
		for _, w := range p.Tested() {
			pinned := w.Clients[0].Input.HostAliases
			for _, host := range lists.SortedKeys(pinned) {
				if p.PodsWithRuleFor(host).Has(w.Clients[0].Index) {
					p.Report(w.ID, "", host,
						"%s has %s in its hostAliases, so it does not look up the name, and rules with "+
							"domainNames do not allow it. Allow %s with networks", w.ID, host, pinned[host][0])
				}
			}
		}
	},
}
