package domains

import (
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/internal/dns"
	"towtank/agent/pipeline"
)

// received is a message that seems to come from a resolver.
type received struct {
	dns.Answer
	route pipeline.Route
	// query asks for the answer again. It is nil over UDP, where nobody but the sender chooses the bytes of a message.
	query []byte
}

// Answer takes a packet that a trusted resolver has sent to a Pod's address.
func (d *Domains) Answer(p pipeline.Answer) {
	x := d.askerAt(p.To)
	if x == nil {
		return
	}
	segment, overTCP := p.Segment()
	if overTCP && pipeline.IsAgentPort(segment.To) {
		d.reply(x, segment, p.Route)
		return
	}
	for _, message := range x.joiner.Add(p.Packet, d.env.Clock.Now()) {
		r := received{route: p.Route}
		answer, ok := dns.Read(message)
		if ok && overTCP {
			r.query, ok = dns.QueryFor(message)
		}
		if !ok {
			continue
		}
		d.counts.Answers++
		r.Name, r.Addresses = answer.Name, slices.Clone(d.preferred(answer))
		d.receive(x, r)
	}
	d.answered(x, p.Packet)
}

func (d *Domains) receive(x *asker, r received) {
	switch informed := d.informed(); {
	case len(r.Addresses) == 0, !r.route.Endpoint.IsValid():
	case !informed:
		d.keepEarly(x, r)
	case !d.leadsToResolver(r.route):
		d.counts.Unconfirmed++
	case r.query != nil:
		d.claim(x, r)
	default:
		d.learn(x, r.Answer)
	}
}

// informed reports whether the agent can judge answers. Until then, the flows of the previous agent copy them.
func (d *Domains) informed() bool {
	if d.env.Cfg.HasPolicies() {
		return d.state.View.Synced(sources...)
	}
	return d.state.View.Synced(boundary.KindService, boundary.KindEndpointSlice)
}

// keepEarly keeps the newest answers until then.
func (d *Domains) keepEarly(x *asker, r received) {
	if len(x.early) == 0 {
		d.early = append(d.early, x)
	}
	x.early = append(x.early, r)
	if len(x.early) > d.room()/4 {
		i := leastNeeded(x.early)
		x.early = slices.Delete(x.early, i, i+1)
		d.counts.Lost++
	}
}

// leastNeeded returns the index of the oldest answer to a question that was answered again, or else of the oldest one.
// That way, a name that the Pod looks up all the time does not evict the others.
func leastNeeded(answers []received) (index int) {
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

// receiveEarly takes the answers that keepEarly has kept.
func (d *Domains) receiveEarly() {
	if len(d.early) == 0 || !d.informed() {
		return
	}
	for _, x := range d.early {
		for _, r := range x.early {
			d.receive(x, r)
		}
		x.early = nil
	}
	d.early = nil
	d.env.Wake()
}
