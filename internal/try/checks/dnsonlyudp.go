package checks

import "towtank/internal/try/finding"

var dnsOnlyUDP = &Check{
	ID:     "dns-only-udp",
	Level:  finding.Warning,
	Doc:    "A workload has rules with domainNames, and can reach DNS only over UDP.",
	Remedy: "Allow TCP port 53 too.",
	Run: func(p *Pass) {
		for _, w := range p.Lookups.OnlyUDP {
			p.ReportFor(w, "", "policies allow DNS only over UDP for ",
				", so names with long answers do not resolve. Allow TCP port 53 too")
		}
	},
}
