package check

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/netpol"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/packet"
)

// The agent confirms answers of DNS from these ports of a Pod's address (docs/reference/policies.md).
const firstAgentPort, lastAgentPort = 224, 239

// impersonates checks that a Pod with rules for domain names cannot write to the agent's connections (invariant 8).
// A fragment may belong to any connection.
func (c *Checker) impersonates(f sim.Flow, r sim.Result) {
	n, own := f.From.Node, f.From.AddrTo(f.To)
	reserved := f.SPort >= firstAgentPort && f.SPort <= lastAgentPort
	if !c.policed || f.Proto != packet.ProtoTCP || !reserved && f.Size <= wire || f.From.Pod == "" ||
		c.podAt(own) != f.From.Pod || own == f.To || !calm(n) || !c.hasResolver(n, own.Is6()) {
		return
	}
	h := c.statesOf(n)
	client := netpol.End{Addr: own, Pod: f.From.Pod, UID: h.sandboxOf(f.From).uid}
	if len(h.lives[len(h.lives)-1].state(n.Name()).Domains(client)) == 0 {
		return
	}
	c.count++
	switch {
	case r.Arrived && reserved:
		c.policyFailure(n, f, "port", "arrives, though its source port is the agent's")
	case r.Arrived:
		c.policyFailure(n, f, "fragment", "arrives, though its fragments may be from a port of the agent")
	}
}

// hasResolver reports whether a node knows the Service of a trusted resolver in a family.
func (c *Checker) hasResolver(n *sim.Node, v6 bool) bool {
	isDNS := func(p corev1.ServicePort) bool { return p.Port == dns.Port && p.Protocol != corev1.ProtocolSCTP }
	for _, svc := range n.Told().Services { //determinism:ignore it is any of them
		for _, a := range c.resolverIPs(svc) {
			if a.Is6() == v6 && slices.ContainsFunc(svc.Spec.Ports, isDNS) {
				return true
			}
		}
	}
	return false
}
