package checks

import (
	"towtank/internal/try/finding"
	"towtank/sim/netpol"
)

var servicePortInPolicy = &Check{
	ID:     "policy-names-service-port",
	Level:  finding.Warning,
	Doc:    "A rule names the port of a Service, and the Service's Pods listen on another port.",
	Remedy: "Name the targetPort, which is what policies see.",
	Run:    func(p *Pass) { p.reportMistakes(netpol.PortOfService) },
}
