package dns

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	simdns "towtank/sim/dns"
	"towtank/sim/packet"
)

// firstAgentPort and lastAgentPort bound the source ports that are reserved for the agent. The agent confirms a Pod's
// DNS answer by repeating the query from the Pod's address and one of these ports (docs/reference/policies.md).
const firstAgentPort, lastAgentPort = 224, 239

// ResemblesAgentFlow reports whether f is a TCP flow from a Pod that could be mistaken for the agent's own connection
// to a DNS resolver. This is so if the flow uses a source port that is reserved for the agent. It is also so if the
// flow's packet exceeds trials.WireMTU, and is therefore fragmented.
func ResemblesAgentFlow(f sim.Flow) bool {
	return f.From.Pod != "" && f.Proto == packet.ProtoTCP && (isReserved(f.SPort) || f.Size > trials.WireMTU)
}

func isReserved(port uint16) bool { return port >= firstAgentPort && port <= lastAgentPort }

// CheckAgentPorts checks that a Pod cannot inject packets into the agent's connections to a DNS resolver (invariant 8).
// r is the result of the Pod's connection f. A TCP connection must not arrive if it uses one of the agent's source
// ports. It must not arrive in fragments either, because a fragment may belong to any connection. The check covers only
// Pods that have policy rules for domain names.
func (c *Checker) CheckAgentPorts(f sim.Flow, r sim.Result) {
	if c.policies.InUse() && ResemblesAgentFlow(f) {
		c.judge.Record(agentPortRule, c.judgeAgentPorts(f, r))
	}
}

func (c *Checker) judgeAgentPorts(f sim.Flow, r sim.Result) invariant.Verdict {
	n, own := f.From.Node, f.From.AddrTo(f.To)
	switch {
	case c.cluster.PodAt(own) != f.From.Pod || own == f.To:
		return invariant.PassBecause("does-not-pass-the-policies")
	case !c.cluster.SettledAndConnected(n):
		return invariant.NotJudged(invariant.Unsettled)
	case !c.hasResolver(n, own.Is6()):
		return invariant.PassBecause("no-resolver")
	case len(c.policies.Domains(n, c.policies.Client(f.From, own))) == 0:
		return invariant.PassBecause("no-domain-names")
	}
	var failure *invariant.Failure
	switch {
	case r.Arrived && isReserved(f.SPort):
		failure = policy.Failure(n, f, "arrives, though its source port is the agent's")
	case r.Arrived:
		failure = policy.Failure(n, f, "arrives, though its fragments may be from a port of the agent")
	}
	return invariant.Decide(failure)
}

// hasResolver reports whether node n has received the Service of a trusted DNS resolver in the given IP family.
func (c *Checker) hasResolver(n *sim.Node, v6 bool) bool {
	isDNS := func(p corev1.ServicePort) bool { return p.Port == simdns.Port && p.Protocol != corev1.ProtocolSCTP }
	for _, svc := range n.Told().Services { //determinism:ignore it is any of them
		for _, a := range c.resolverIPs(svc) {
			if a.Is6() == v6 && slices.ContainsFunc(svc.Spec.Ports, isDNS) {
				return true
			}
		}
	}
	return false
}
