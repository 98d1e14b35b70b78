package domains

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/dns"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

// An answer over TCP is only a claim. The Pod controls one end of its connection, and can make the switch lose copies,
// so it can make the agent read the bytes of a TXT record as an answer. The agent therefore asks the same endpoint
// again, on a connection of its own from the Pod's address. The endpoint answers from its cache, and the addresses that
// are in both answers count.

const (
	// A sandbox has room for mostClaims. It has half as many calls as ports, so that a port rests between two calls.
	mostClaims, mostCalls = 256, pipeline.AgentPorts / 2
	// callLasts is enough for an answer from a cache, unless a packet is lost.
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
	received
	// urgent is set if a rule matches the name. Other names are only shown, and get at most half of the calls.
	urgent bool
	// call is nil while the claim waits for its turn.
	call  *dns.Call
	timer boundary.Timer
	tries int
}

// confirming has the claims of one sandbox. The oldest come first.
type confirming struct {
	claims    []*claim
	claimsFor map[netip.Addr][]*claim
	// calling has the claims that have a call, by its port. lastPort is the newest of those ports.
	calling  map[uint16]*claim
	lastPort uint16
}

// claim begins to confirm a message.
func (d *Domains) claim(x *asker, r received) {
	patterns := d.state.Domains.Peek(x.pod)
	switch {
	case len(patterns) == 0: // see hangUp
		return
	case d.caller.PacketOut == nil || d.caller.Random == nil:
		d.counts.Unconfirmed++
		return
	case len(x.claims) == mostClaims:
		d.counts.Lost++
		return
	}
	if x.claims == nil {
		x.claimsFor = map[netip.Addr][]*claim{}
		x.calling = map[uint16]*claim{}
	}
	c := &claim{received: r, urgent: matchesAny(patterns, r.Name)}
	x.claims = append(x.claims, c)
	for _, a := range c.Addresses {
		if list := x.claimsFor[a.Addr]; len(list) == 0 || list[len(list)-1] != c { // an answer may repeat an address
			x.claimsFor[a.Addr] = append(list, c)
		}
	}
	d.callWaiting(x)
}

func (d *Domains) callWaiting(x *asker) {
	for _, c := range x.claims {
		if c.call == nil && (len(x.calling) < mostCalls/2 || (c.urgent && len(x.calling) < mostCalls)) {
			d.call(x, c)
		}
	}
}

func (d *Domains) call(x *asker, c *claim) {
	for taken := true; taken; taken = x.calling[x.lastPort] != nil {
		x.lastPort = pipeline.FirstAgentPort + (x.lastPort+1)%pipeline.AgentPorts
	}
	call, first := dns.NewCall(x.lastPort, d.caller.Random(), c.query)
	c.call = call
	x.calling[x.lastPort] = c
	c.tries++
	c.timer = d.env.Clock.AfterFunc(callLasts, boundary.Work, func() {
		if c.call != call { // the timer was due when it was stopped
			return
		}
		d.send(c.route, call.Abort())
		if c.tries < mostTries {
			x.endCall(c)
			d.callWaiting(x)
			return
		}
		d.settle(x, c, nil)
	})
	d.send(c.route, first)
}

func (x *confirming) endCall(c *claim) {
	if c.call != nil {
		c.timer.Stop()
		delete(x.calling, c.call.Port())
		c.call = nil
	}
}

func (d *Domains) send(r pipeline.Route, segments ...dns.Segment) {
	for _, s := range segments {
		actions, frame := pipeline.Of(d.env.Tables).AsPod(r, s)
		d.caller.PacketOut(r.Port, actions, frame)
	}
}

// reply takes a segment that a resolver has sent to one of the agent's ports.
func (d *Domains) reply(x *asker, s dns.Segment, route pipeline.Route) {
	c := x.calling[s.To]
	// If conntrack still had an earlier connection from the port, the call went to the endpoint of that connection.
	if c == nil || !c.call.Owns(s) || route.Endpoint != c.route.Endpoint {
		if route.Endpoint.IsValid() && d.caller.PacketOut != nil {
			d.send(route, dns.Refuse(s)...)
		}
		return
	}
	segments, message := c.call.Take(s)
	d.send(c.route, segments...)
	switch {
	case !d.leadsToResolver(c.route): // the endpoint has gone while the claim waited
		d.settle(x, c, nil)
	case message != nil:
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
	x.endCall(c)
	x.claims = slices.DeleteFunc(x.claims, func(other *claim) bool { return other == c })
	for _, a := range c.Addresses {
		remove(x.claimsFor, a.Addr, c)
	}
	if len(confirmed) < len(c.Addresses) {
		d.counts.Unconfirmed++
	}
	d.learn(x, dns.Answer{Name: c.Name, Addresses: confirmed})
	d.callWaiting(x)
}

func (x *confirming) dropClaims() {
	for _, c := range x.claims {
		x.endCall(c)
	}
	x.claims = nil
	x.claimsFor = nil
}

// hangUp drops the claims and lookups of a Pod to which no rule applies any more. The switch no longer hides the
// agent's connections from that Pod.
func (d *Domains) hangUp(pod string) {
	for _, s := range d.state.View.SandboxesOf.Peek(pod) {
		for _, ip := range s.IPs {
			if x := d.askers[ip.Addr()]; x != nil {
				x.dropClaims()
				x.dropLookups()
			}
		}
	}
}

// Claimed returns the name of the newest claim of a Pod for an address, or "" if there is none.
func (d *Domains) Claimed(way unit.Way) string {
	x := d.askers[way.Client]
	if x == nil || len(x.claimsFor[way.Server]) == 0 {
		return ""
	}
	return x.claimsFor[way.Server][len(x.claimsFor[way.Server])-1].Name
}
