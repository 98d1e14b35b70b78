package domains

import (
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/policies/dns"
)

// receivedReply is a parsed DNS reply whose sender has not been verified yet.
type receivedReply struct {
	dns.Answer
	route pipeline.Route
	// query is the query with which the agent confirms a reply over TCP. It is nil for UDP, where a Pod cannot
	// influence how the bytes are split into messages.
	query []byte
}

// Answer processes the copy of a packet that was sent from a trusted resolver's address to a Pod. It reassembles DNS
// replies, and caches their addresses once they are verified.
func (d *Domains) Answer(p pipeline.Answer) {
	x := d.cacheFor(p.To)
	if x == nil {
		return
	}
	segment, overTCP := p.Segment()
	if overTCP && pipeline.IsAgentPort(segment.To) {
		d.handleCallSegment(x, segment, p.Route)
		return
	}
	isAccepted := true
	for _, message := range x.joiner.Add(p.Packet, d.env.Clock.Now()) {
		r := receivedReply{route: p.Route}
		answer, ok := dns.Read(message)
		if ok && overTCP {
			r.query, ok = dns.QueryFor(message)
		}
		if !ok {
			continue
		}
		d.counts.Answers++
		r.Name, r.Addresses = answer.Name, slices.Clone(d.preferred(answer))
		if !d.receive(x, r) {
			isAccepted = false
		}
	}
	// If the agent has discarded the reply to its own query, the lookup times out, and the query is sent again.
	if isAccepted {
		d.finishLookup(x, p.Packet)
	}
}

// receive caches the addresses in a DNS reply, or queues the reply until it can be verified. It returns false if it
// discards the addresses.
func (d *Domains) receive(x *podCache, r receivedReply) (isAccepted bool) {
	switch synced := d.hasSynced(); {
	case len(r.Addresses) == 0:
	case !r.route.Endpoint.IsValid():
		// The packet has matched a cached datapath flow that is older than the flows which save its sender.
		return false
	case !synced:
		d.deferReply(x, r)
	case !d.leadsToResolver(r.route):
		d.counts.Unconfirmed++
		return false
	case r.query != nil:
		d.queueConfirmation(x, r)
	default:
		return d.learn(x, r.Answer)
	}
	return true
}

// hasSynced reports whether the watches that are needed to verify DNS replies have synced. Replies can arrive before
// that, because the flows of the previous agent still copy them.
func (d *Domains) hasSynced() bool {
	if d.env.Cfg.HasPolicies() {
		return d.state.View.Synced(sources...)
	}
	return d.state.View.Synced(boundary.KindService, boundary.KindEndpointSlice)
}

// deferReply queues a DNS reply until the watches that are needed to verify it have synced. If the sandbox's queue is
// full, one older reply is dropped.
func (d *Domains) deferReply(x *podCache, r receivedReply) {
	if len(x.deferred) == 0 {
		d.deferredCaches = append(d.deferredCaches, x)
	}
	x.deferred = append(x.deferred, r)
	if len(x.deferred) > d.capacity()/4 {
		i := evictionIndex(x.deferred)
		x.deferred = slices.Delete(x.deferred, i, i+1)
		d.counts.Lost++
	}
}

// evictionIndex returns the index of the DNS reply to drop from a full queue. It chooses the oldest reply for which the
// queue has a later reply to the same question, or else the oldest reply of all. That way, a name that the Pod looks up
// all the time does not evict the other names.
func evictionIndex(answers []receivedReply) (index int) {
	type question struct {
		name     string
		route    pipeline.Route
		is6, udp bool
	}
	later := make(map[question]bool, len(answers))
	for i, r := range slices.Backward(answers) {
		q := question{r.Name, r.route, r.Addresses[0].Is6(), r.query == nil}
		if later[q] {
			index = i
		}
		later[q] = true
	}
	return index
}

// receiveDeferred processes the replies that deferReply has queued, once the watches have synced.
func (d *Domains) receiveDeferred() {
	if len(d.deferredCaches) == 0 || !d.hasSynced() {
		return
	}
	for _, x := range d.deferredCaches {
		for _, r := range x.deferred {
			d.receive(x, r)
		}
		x.deferred = nil
	}
	d.deferredCaches = nil
	d.env.Wake()
}
