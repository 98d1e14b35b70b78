package connection

import (
	"net/netip"
	"slices"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/sim"
	"towtank/sim/netpol"
)

// Remote is the result of a probe, a connection that a scenario has sent, on real nodes that have all settled. It holds
// less than the simulator can observe: if the connection was lost, neither the chosen endpoint nor the place of the
// loss is known.
type Remote struct {
	Result sim.Result
	// Retried is set if an earlier packet of the probe was lost.
	Retried bool
	// Dial is nil unless the probe is to a Service.
	Dial *Dial
	// Way describes the connection's path, without its endpoint.
	Way netpol.Path
	// Policies holds the policies in the API server, or is nil if none are enforced.
	Policies *netpol.State
	// Listens reports whether an endpoint is known to serve its port.
	Listens func(endpoint netip.AddrPort) bool
}

var (
	unseenEndpoint = invariant.NewExemption(invariant.Exemption{
		Name: "unseen-endpoint", Kind: invariant.Gap, Backend: "netns", NotGenerated: "It applies on real nodes only.",
		Scenario: "judge/testdata/unseen-endpoint",
		Accepts: "On real nodes, a probe has failed, and one of the eligible endpoints is closed or denied by a " +
			"policy.",
	})
	remoteServiceCheck = invariant.Allow(serviceRule,
		invariant.When(FirstPacket, func(r *Remote) bool { return r.Retried && r.failure() == nil }),
		invariant.When(unseenEndpoint, (*Remote).hasFailingEndpoint))
)

func (r *Remote) failure() *invariant.Failure { return r.Dial.Judge(r.Result, netip.AddrPort{}) }

func (r *Remote) hasFailingEndpoint() bool {
	a := r.Dial.Answer
	s := r.Policies
	closed := func(b netip.AddrPort) bool { return !r.Listens(b) }
	denied := func(b netip.AddrPort) bool { return s.Denials(s.To(r.Way, b)) != nil }
	switch r.Result.Verdict {
	case sim.Reject:
		return slices.ContainsFunc(a.Backends, closed)
	case sim.Drop:
		return slices.ContainsFunc(a.Backends, closed) ||
			(s != nil && (a.Nested || s.Denials(r.Way) != nil || slices.ContainsFunc(a.Backends, denied)))
	}
	return false
}

// Unexplained reports whether the connection r went to a Service and had a wrong result that cannot be blamed on an
// endpoint. A failed connection can be blamed on an endpoint if nothing listens there, or if a network policy may deny
// access to that endpoint.
func (r *Remote) Unexplained() bool {
	return r.Dial != nil && r.failure() != nil && !r.hasFailingEndpoint()
}

// Judge checks the probe against the rules for network policies and Services, and records the outcomes in j. client is
// the name of the probe's sender, for messages.
func (r *Remote) Judge(j *invariant.Judge, client string) {
	isChain := r.Dial != nil && r.Dial.Answer.Nested
	policy.ArrivedRemotely(j, r.Policies, r.Way, client, r.Result, isChain)
	if r.Dial != nil {
		j.Record(serviceRule, r.judgeService(client))
	}
}

func (r *Remote) judgeService(client string) invariant.Verdict {
	if !r.Dial.Answer.Known {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	failure := r.failure()
	if failure == nil && r.Retried {
		failure = invariant.Failf(r.Dial.View.Node, "%s -> %s: its first packet is lost", client, r.Dial.At)
	}
	return remoteServiceCheck.Decide(r, failure)
}
