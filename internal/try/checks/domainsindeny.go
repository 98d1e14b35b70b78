package checks

import (
	"towtank/internal/try/finding"
	"towtank/sim/netpol"
)

var domainsInDeny = &Check{
	ID:     "domain-names-deny-all",
	Level:  finding.Warning,
	Doc:    "A Deny or Pass rule has domainNames, and therefore denies all egress.",
	Remedy: "Accept the names that you need, and deny networks after that rule.",
	Run:    func(p *Pass) { p.reportMistakes(netpol.DomainsInDeny) },
}
