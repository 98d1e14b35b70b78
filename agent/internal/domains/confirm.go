package domains

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/dns"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

// An answer over TCP is only a claim. The Pod controls one end of its connection, and can make the switch lose copies,
// so it can have the bytes of a TXT record taken for an answer. The agent therefore asks the same endpoint again, on a
// connection of its own from the Pod's address. The endpoint answers from its cache, and the addresses that are in both
// answers count.

const (
	// A sandbox has room for mostClaims, of which the oldest mostCalls are being confirmed.
	mostClaims, mostCalls = 256, 16
	// A call that takes longer than callLasts has lost a packet.
	callLasts = time.Second
	mostTries = 3
)

// Caller is what the agent needs for its own connections to resolvers. Without it, answers over TCP allow nothing.
type Caller struct {
	// PacketOut passes a frame through actions, as if it came from a port.
	PacketOut func(port uint32, actions []openflow.Action, frame []byte)
	// Random returns a number that no Pod can guess.
	Random func() uint32
}

// claim is an answer over TCP that the resolver has not confirmed yet.
type claim struct {
	dns.Answer
	query []byte
	route pipeline.Route
	// call is nil while the claim waits for its turn.
	call  *dns.Call
	timer boundary.Timer
	tries int
}

// claim begins to confirm a message.
func (d *Domains) claim(x *asker, answer dns.Answer, message []byte, route pipeline.Route) {
	query, ok := dns.QueryFor(message)
	switch {
	case len(answer.Addresses) == 0:
		return
	case !ok || !route.Endpoint.IsValid() || d.caller.PacketOut == nil || d.caller.Random == nil:
		d.counts.Unconfirmed++
		return
	case len(x.claims) == mostClaims:
		d.counts.Lost++
		return
	}
	answer.Addresses = slices.Clone(d.preferred(answer))
	x.claims = append(x.claims, &claim{Answer: answer, query: query, route: route})
	if len(x.claims) <= mostCalls {
		d.call(x, x.claims[len(x.claims)-1])
	}
}

func (d *Domains) call(x *asker, c *claim) {
	// A port is used again as late as possible, because a connection whose end was lost still occupies it.
	port := pipeline.FirstAgentPort + x.calls%pipeline.AgentPorts
	for x.calls++; x.claimOn(port) != nil; x.calls++ {
		port = pipeline.FirstAgentPort + x.calls%pipeline.AgentPorts
	}
	call, first := dns.NewCall(port, d.caller.Random(), c.query)
	c.call = call
	c.tries++
	c.timer = d.env.Clock.AfterFunc(callLasts, boundary.Work, func() {
		if c.call != call { // the timer was due when it was stopped
			return
		}
		d.send(c.route, call.Abort())
		if c.tries < mostTries {
			d.call(x, c)
			return
		}
		d.settle(x, c, nil)
	})
	d.send(c.route, first)
}

func (x *asker) claimOn(port uint16) *claim {
	for _, c := range x.claims[:min(len(x.claims), mostCalls)] {
		if c.call != nil && c.call.Port() == port {
			return c
		}
	}
	return nil
}

func (d *Domains) send(r pipeline.Route, segments ...dns.Segment) {
	for _, s := range segments {
		actions, frame := pipeline.Of(d.env.Tables).AsPod(r, s)
		d.caller.PacketOut(r.Port, actions, frame)
	}
}

// reply takes a segment that a resolver has sent to one of the agent's ports.
func (d *Domains) reply(x *asker, s dns.Segment, route pipeline.Route) {
	c := x.claimOn(s.To)
	if c == nil || !c.call.Owns(s) {
		if route.Endpoint.IsValid() && d.caller.PacketOut != nil {
			d.send(route, dns.Refuse(s)...)
		}
		return
	}
	segments, message := c.call.Take(s)
	d.send(c.route, segments...)
	if message != nil {
		own, _ := dns.Read(message)
		d.settle(x, c, common(c.Answer, own))
	}
}

// common returns the claimed addresses that the agent's own answer has too. A cache counts its TTLs down, so the Pod
// may have received one second more.
func common(claimed, own dns.Answer) (list []dns.Address) {
	seconds := map[netip.Addr]uint32{}
	for _, a := range own.Addresses {
		seconds[a.Addr] = max(seconds[a.Addr], a.TTLSeconds+1)
	}
	for _, a := range claimed.Addresses {
		if most, has := seconds[a.Addr]; has && own.Name == claimed.Name {
			list = append(list, dns.Address{Addr: a.Addr, TTLSeconds: min(a.TTLSeconds, most)})
		}
	}
	return list
}

// settle ends a claim, learns the addresses that were confirmed, and calls for the next claim.
func (d *Domains) settle(x *asker, c *claim, confirmed []dns.Address) {
	c.timer.Stop()
	c.call = nil
	x.claims = slices.DeleteFunc(x.claims, func(other *claim) bool { return other == c })
	if len(confirmed) < len(c.Addresses) {
		d.counts.Unconfirmed++
	}
	d.learn(x, dns.Answer{Name: c.Name, Addresses: confirmed})
	if len(x.claims) >= mostCalls {
		d.call(x, x.claims[mostCalls-1])
	}
}

// dropClaims forgets the claims of a sandbox, because the switch no longer keeps the agent's connections from it.
func (x *asker) dropClaims() {
	for _, c := range x.claims {
		if c.call != nil {
			c.timer.Stop()
			c.call = nil
		}
	}
	x.claims = nil
}

// claimed returns the names for which a Pod claims an address, the oldest first.
func (d *Domains) claimed(way unit.Way) (list []state.Answer) {
	for _, c := range cmp.Or(d.askers[way.Client], &asker{}).claims {
		if slices.ContainsFunc(c.Addresses, func(a dns.Address) bool { return a.Addr == way.Server }) {
			list = append(list, state.Answer{Name: c.Name})
		}
	}
	return list
}
