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
	// A sandbox has room for maxUnconfirmed. It has half as many calls as ports, so that a port rests between two calls.
	maxUnconfirmed, maxCalls = 256, pipeline.AgentPorts / 2
	// callTimeout is enough for an answer from a cache, unless a packet is lost.
	callTimeout = time.Second
	maxTries    = 3
)

// Caller is what the agent needs for its own connections to resolvers. Without it, answers over TCP allow nothing.
type Caller struct {
	// PacketOut passes a frame through actions, as if it came from a port.
	PacketOut func(port uint32, actions []openflow.Action, frame []byte)
	// Random returns a number that no Pod can guess.
	Random func() uint32
}

// unconfirmedReply is an answer over TCP that the resolver has not confirmed yet.
type unconfirmedReply struct {
	receivedReply
	// urgent is set if a rule matches the name. Other names are only shown, and get at most half of the calls.
	urgent bool
	// call is nil while the claim waits for its turn.
	call  *dns.Call
	timer boundary.Timer
	tries int
}

// confirmationQueue has the claims of one sandbox. The oldest come first.
type confirmationQueue struct {
	unconfirmed          []*unconfirmedReply
	unconfirmedByAddress map[netip.Addr][]*unconfirmedReply
	// callsByPort has the claims that have a call, by its port. lastPort is the newest of those ports.
	callsByPort map[uint16]*unconfirmedReply
	lastPort    uint16
}

// queueConfirmation begins to confirm a message.
func (d *Domains) queueConfirmation(x *podCache, r receivedReply) {
	patterns := d.state.Domains.Peek(x.pod)
	switch {
	case len(patterns) == 0: // see hangUp
		return
	case d.caller.PacketOut == nil || d.caller.Random == nil:
		d.counts.Unconfirmed++
		return
	case len(x.unconfirmed) == maxUnconfirmed:
		d.counts.Lost++
		return
	}
	if x.unconfirmed == nil {
		x.unconfirmedByAddress = map[netip.Addr][]*unconfirmedReply{}
		x.callsByPort = map[uint16]*unconfirmedReply{}
	}
	c := &unconfirmedReply{receivedReply: r, urgent: matchesAny(patterns, r.Name)}
	x.unconfirmed = append(x.unconfirmed, c)
	for _, a := range c.Addresses {
		if list := x.unconfirmedByAddress[a.Addr]; len(list) == 0 || list[len(list)-1] != c { // an answer may repeat an address
			x.unconfirmedByAddress[a.Addr] = append(list, c)
		}
	}
	d.startPendingCalls(x)
}

func (d *Domains) startPendingCalls(x *podCache) {
	for _, c := range x.unconfirmed {
		if c.call == nil && (len(x.callsByPort) < maxCalls/2 || (c.urgent && len(x.callsByPort) < maxCalls)) {
			d.startCall(x, c)
		}
	}
}

func (d *Domains) startCall(x *podCache, c *unconfirmedReply) {
	for taken := true; taken; taken = x.callsByPort[x.lastPort] != nil {
		x.lastPort = pipeline.FirstAgentPort + (x.lastPort+1)%pipeline.AgentPorts
	}
	call, first := dns.NewCall(x.lastPort, d.caller.Random(), c.query)
	c.call = call
	x.callsByPort[x.lastPort] = c
	c.tries++
	c.timer = d.env.Clock.AfterFunc(callTimeout, boundary.Work, func() {
		if c.call != call { // the timer was due when it was stopped
			return
		}
		d.send(c.route, call.Abort())
		if c.tries < maxTries {
			x.endCall(c)
			d.startPendingCalls(x)
			return
		}
		d.finishConfirmation(x, c, nil)
	})
	d.send(c.route, first)
}

func (x *confirmationQueue) endCall(c *unconfirmedReply) {
	if c.call != nil {
		c.timer.Stop()
		delete(x.callsByPort, c.call.Port())
		c.call = nil
	}
}

func (d *Domains) send(r pipeline.Route, segments ...dns.Segment) {
	for _, s := range segments {
		actions, frame := pipeline.Of(d.env.Tables).AsPod(r, s)
		d.caller.PacketOut(r.Port, actions, frame)
	}
}

// handleCallSegment takes a segment that a resolver has sent to one of the agent's ports.
func (d *Domains) handleCallSegment(x *podCache, s dns.Segment, route pipeline.Route) {
	c := x.callsByPort[s.To]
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
		d.finishConfirmation(x, c, nil)
	case message != nil:
		own, _ := dns.Read(message)
		d.finishConfirmation(x, c, commonAddresses(c.Answer, own))
	}
}

// commonAddresses returns the claimed addresses that the agent's own answer has too. A cache counts its TTLs down, so the Pod
// may have received one second more.
func commonAddresses(claimed, own dns.Answer) (list []dns.Address) {
	seconds := map[netip.Addr]uint32{}
	for _, a := range own.Addresses {
		seconds[a.Addr] = max(seconds[a.Addr], a.TTLSeconds+1)
	}
	for _, a := range claimed.Addresses {
		if maxTTL, has := seconds[a.Addr]; has && own.Name == claimed.Name {
			list = append(list, dns.Address{Addr: a.Addr, TTLSeconds: min(a.TTLSeconds, maxTTL)})
		}
	}
	return list
}

// finishConfirmation ends a claim, learns the addresses that were confirmed, and calls for the next claim.
func (d *Domains) finishConfirmation(x *podCache, c *unconfirmedReply, confirmed []dns.Address) {
	x.endCall(c)
	x.unconfirmed = slices.DeleteFunc(x.unconfirmed, func(other *unconfirmedReply) bool { return other == c })
	for _, a := range c.Addresses {
		remove(x.unconfirmedByAddress, a.Addr, c)
	}
	if len(confirmed) < len(c.Addresses) {
		d.counts.Unconfirmed++
	}
	d.learn(x, dns.Answer{Name: c.Name, Addresses: confirmed})
	d.startPendingCalls(x)
}

func (x *confirmationQueue) dropUnconfirmed() {
	for _, c := range x.unconfirmed {
		x.endCall(c)
	}
	x.unconfirmed = nil
	x.unconfirmedByAddress = nil
}

// cancelQueries drops the claims and lookups of a Pod to which no rule applies any more. The switch no longer hides the
// agent's connections from that Pod.
func (d *Domains) cancelQueries(pod string) {
	for _, s := range d.state.View.SandboxesOf.Peek(pod) {
		for _, ip := range s.IPs {
			if x := d.caches[ip.Addr()]; x != nil {
				x.dropUnconfirmed()
				x.dropLookups()
			}
		}
	}
}

// Claimed returns the name of the newest claim of a Pod for an address, or "" if there is none.
func (d *Domains) Claimed(way unit.Way) string {
	x := d.caches[way.Client]
	if x == nil || len(x.unconfirmedByAddress[way.Server]) == 0 {
		return ""
	}
	return x.unconfirmedByAddress[way.Server][len(x.unconfirmedByAddress[way.Server])-1].Name
}
