package domains

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/policies/dns"
	"towtank/agent/unit"
	"towtank/datapath/openflow"
)

// A DNS reply over TCP cannot be trusted as it is. The Pod controls one end of the connection, and can make the switch
// lose the agent's copies of packets, so it can make the agent parse the bytes of a TXT record as a reply. The agent
// therefore repeats the query to the same endpoint, on its own TCP connection (a dns.Call) from the Pod's address. The
// endpoint replies from its cache, and the agent accepts only the addresses that are in both replies.

const (
	// maxUnconfirmed limits the replies of one sandbox that await confirmation, and maxCalls its concurrent calls.
	// There are half as many calls as ports, so that a port is not reused immediately.
	maxUnconfirmed, maxCalls = 256, pipeline.AgentPorts / 2
	// callTimeout is long enough for a cached reply, unless a packet is lost.
	callTimeout = time.Second
	maxTries    = 3
)

// Caller has the functions that the agent needs to open its own connections to resolvers. If either function is nil,
// DNS replies over TCP cannot be confirmed, so policies do not allow the addresses in these replies.
type Caller struct {
	// PacketOut injects a frame into the switch with the given actions, as if it had arrived on port.
	PacketOut func(port uint32, actions []openflow.Action, frame []byte)
	// Random returns a number that no Pod can guess.
	Random func() uint32
}

// unconfirmedReply is a DNS reply that a Pod received over TCP. A Pod can forge such a reply, so the agent does not
// trust it until the agent has repeated the query and received the same addresses.
type unconfirmedReply struct {
	receivedReply
	// urgent is set if a policy rule matches the name. Other names are needed only for display, and may use at most
	// half of the calls.
	urgent bool
	// call is nil while the reply waits for a free call.
	call  *dns.Call
	timer boundary.Timer
	tries int
}

// confirmationQueue has the DNS replies that one sandbox received over TCP, and that the agent has yet to confirm by
// repeating the query. The oldest reply comes first.
type confirmationQueue struct {
	unconfirmed          []*unconfirmedReply
	unconfirmedByAddress map[netip.Addr][]*unconfirmedReply
	// callsByPort has the replies whose call is in progress, keyed by client port. lastPort is the port that was
	// allocated most recently.
	callsByPort map[uint16]*unconfirmedReply
	lastPort    uint16
}

// queueConfirmation queues a DNS reply that a Pod received over TCP. The agent then confirms the reply by repeating the
// query on a TCP connection of its own, as soon as the limit on such connections allows. The reply is dropped if the
// Pod has no policy rules with domain names, if the agent cannot open connections, or if the queue is full.
func (d *Domains) queueConfirmation(x *podCache, r receivedReply) {
	patterns := d.state.Domains.Peek(x.pod)
	switch {
	case len(patterns) == 0: // see cancelQueries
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
		// A reply may repeat an address.
		if list := x.unconfirmedByAddress[a.Addr]; len(list) == 0 || list[len(list)-1] != c {
			x.unconfirmedByAddress[a.Addr] = append(list, c)
		}
	}
	d.startPendingCalls(x)
}

func (d *Domains) startPendingCalls(x *podCache) {
	for _, c := range x.unconfirmed {
		hasFreeCall := len(x.callsByPort) < maxCalls/2 || (c.urgent && len(x.callsByPort) < maxCalls)
		if c.call == nil && hasFreeCall {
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
		actions, frame := pipeline.Of(d.env.State).AsPod(r, s)
		d.caller.PacketOut(r.Port, actions, frame)
	}
}

// handleCallSegment processes a TCP segment from a resolver on a connection that the agent opened to confirm a Pod's
// DNS reply. When the resolver's reply is complete, it caches the confirmed addresses. A segment that belongs to no
// current connection of the agent is answered with a RST where possible (see dns.Refuse).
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
	case !d.leadsToResolver(c.route): // The endpoint was removed while the reply waited for confirmation.
		d.finishConfirmation(x, c, nil)
	case message != nil:
		own, _ := dns.Read(message)
		d.finishConfirmation(x, c, commonAddresses(c.Answer, own))
	}
}

// commonAddresses returns the addresses that are both in the DNS reply that a Pod received (podReply), and in the reply
// to the agent's repeated query (agentReply). It returns none if the replies are for different names.
//
// Each TTL comes from podReply, but is at most one second more than the TTL in agentReply. The extra second allows for
// a cache that counts TTLs down.
func commonAddresses(podReply, agentReply dns.Answer) (list []dns.Address) {
	seconds := map[netip.Addr]uint32{}
	for _, a := range agentReply.Addresses {
		seconds[a.Addr] = max(seconds[a.Addr], a.TTLSeconds+1)
	}
	for _, a := range podReply.Addresses {
		if maxTTL, has := seconds[a.Addr]; has && agentReply.Name == podReply.Name {
			list = append(list, dns.Address{Addr: a.Addr, TTLSeconds: min(a.TTLSeconds, maxTTL)})
		}
	}
	return list
}

// finishConfirmation ends the check of the DNS reply c, which a Pod received over TCP. It removes the reply from the
// queue, caches the addresses in confirmedAddrs, and starts to check the next queued replies.
func (d *Domains) finishConfirmation(x *podCache, c *unconfirmedReply, confirmedAddrs []dns.Address) {
	x.endCall(c)
	x.unconfirmed = slices.DeleteFunc(x.unconfirmed, func(other *unconfirmedReply) bool { return other == c })
	for _, a := range c.Addresses {
		remove(x.unconfirmedByAddress, a.Addr, c)
	}
	if len(confirmedAddrs) < len(c.Addresses) {
		d.counts.Unconfirmed++
	}
	d.learn(x, dns.Answer{Name: c.Name, Addresses: confirmedAddrs})
	d.startPendingCalls(x)
}

func (x *confirmationQueue) dropUnconfirmed() {
	for _, c := range x.unconfirmed {
		x.endCall(c)
	}
	x.unconfirmed = nil
	x.unconfirmedByAddress = nil
}

// cancelQueries drops all DNS queries that the agent has queued or started on behalf of a Pod. It is called when the
// Pod no longer has policy rules with domain names, because the switch would then deliver the replies to the Pod.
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

// UnconfirmedName returns the domain name for which the Pod address way.Client has received the address way.Server in a
// DNS reply over TCP that the agent has yet to confirm. It uses the newest such reply, and returns "" if there is none.
func (d *Domains) UnconfirmedName(way unit.Way) string {
	x := d.caches[way.Client]
	if x == nil || len(x.unconfirmedByAddress[way.Server]) == 0 {
		return ""
	}
	return x.unconfirmedByAddress[way.Server][len(x.unconfirmedByAddress[way.Server])-1].Name
}
