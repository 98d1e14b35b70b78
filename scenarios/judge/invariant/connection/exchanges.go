package connection

import (
	"net/netip"
	"slices"
	"time"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/packet"
)

// This file has the further checks for a probe to a Service: later requests of its flow, ICMP errors, and direct server
// return.

// lastReply records which endpoint last replied to a flow, and when.
type lastReply struct {
	endpoint netip.AddrPort
	at       time.Duration
}

// maxFlowIdle is the longest time for which a node remembers the Service endpoint of an idle flow. It equals the idle
// timeout of flows that use direct server return.
const maxFlowIdle = 300 * time.Second

// allowFormerEndpoint widens the expected result d for the observed connection o, which the scenario has sent. If o
// continues an earlier UDP or SCTP flow, it may keep that flow's endpoint, even though new connections go elsewhere.
// allowFormerEndpoint therefore adds that endpoint to d, provided that the endpoint is still serving. It also records
// the endpoint of o for the next call. It ignores TCP.
func (c *Checker) allowFormerEndpoint(p *plan, d *Dial, o trials.Observation) {
	f := o.Flow
	if f.SPort == 0 || f.Proto == packet.ProtoTCP {
		return
	}
	key := exchangeKey{netip.AddrPortFrom(f.From.Addr(f.To.Is6()), f.SPort), p.At, p.Proto}
	last, now := c.lastReplies[key], c.world.Now()
	if now-last.at <= maxFlowIdle && slices.Contains(d.Answer.Serving, last.endpoint) {
		d.Answer.Backends = append(slices.Clone(d.Answer.Backends), last.endpoint)
	}
	c.lastReplies[key] = lastReply{netip.AddrPortFrom(o.Result.To, o.Result.Port), now}
}

// judgeICMPError checks that an ICMP error from a UDP client reaches the Pod whose reply it quotes. Path MTU discovery
// depends on that.
func (c *Checker) judgeICMPError(p *plan, probe *Attempt) invariant.Verdict {
	f := probe.Flow
	if f.Proto != packet.ProtoUDP {
		return invariant.PassBecause("not-udp")
	}
	if verdict, ends := probe.withoutFollowUp(); ends {
		return verdict
	}
	f.Size = 0
	f.DF = false
	f.Patient = false
	var o trials.Observation
	var delivered, sent bool
	c.trials.Peek(errorRule, func(prober trials.Prober) { o, delivered, sent = prober.SendAndRejectReply(f) })
	switch {
	case !sent:
		return invariant.NotJudged(invariant.NotSent)
	case o.Result.Verdict != sim.OK:
		return invariant.PassBecause(invariant.NoAnswer)
	case c.cluster.PodAt(o.Result.To) == "":
		return invariant.PassBecause("endpoint-is-no-pod")
	}
	a := c.serviceAttempt(p, probe.dial, o)
	var failure *invariant.Failure
	if !delivered {
		failure = a.failf("the client's ICMP error is lost, though %s has sent the reply that it quotes",
			o.Result.Backend)
	}
	return c.decide(icmpErrorCheck, a, failure)
}

// withoutFollowUp reports whether the further checks of this file must skip the probe a, because it has reached no
// endpoint or the reference model cannot predict its path. If so, it also returns the verdict for those checks.
func (a *Attempt) withoutFollowUp() (invariant.Verdict, bool) {
	switch {
	case !a.reachedEndpoint():
		return invariant.PassBecause(invariant.NoAnswer), true
	case a.dial.Answer.Nested || a.metCapturedHost():
		return invariant.NotJudged(invariant.NoExpectation), true
	}
	return invariant.Verdict{}, false
}

// judgeDSRSource checks that the endpoint sees an external client's own address if the Service uses direct server
// return (DSR). p describes the connection, and the attempt a holds its result.
//
// The reference model also allows source NAT, because some Service addresses need NAT even with DSR. This stricter
// check therefore applies only if the client dials one of these addresses:
//   - a load-balancer IP that no machine can have as its own address
//   - an address from a pool in the nodes' subnet
func (c *Checker) judgeDSRSource(p *plan, a *Attempt) invariant.Verdict {
	direct := a.dial.Answer.Direct && c.cluster.Options.Tunnelled() && p.src.Ext != nil && p.Node == "" && !p.Each
	if !direct {
		return invariant.PassBecause("no-direct-server-return")
	}
	if verdict, ends := a.withoutFollowUp(); ends {
		return verdict
	}
	if c.cluster.PodAt(a.Result.To) == "" || c.needsNAT(p) {
		return invariant.PassBecause("needs-nat")
	}
	var failure *invariant.Failure
	if a.Result.Source != p.client.Addr {
		failure = a.failf("%s sees the source %s, in spite of direct server return", a.Result.Backend, a.Result.Source)
	}
	return dsrSourceCheck.Decide(a, failure)
}

// needsNAT reports whether the address that the planned connection p dials needs NAT even with direct server return.
// This holds for these addresses:
//   - an Egress IP
//   - an address from a pool with a subnet of its own, or on a second card
//   - an address that other software has put on the node that chooses the endpoint
func (c *Checker) needsNAT(p *plan) bool {
	ip := p.At.Addr()
	copies := 0
	for _, own := range p.decider.Netns().Addresses() {
		if own.Addr() == ip {
			copies++
		}
	}
	if history.AgentConfigured(p.decider, ip) {
		copies--
	}
	return copies > 0 || c.cluster.IsEgressIP(ip) || c.cluster.View(p.decider).HasOwnSubnet(ip) ||
		history.BelongsOnSecondCard(p.decider, ip)
}
