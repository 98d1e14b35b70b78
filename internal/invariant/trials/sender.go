// Package trials chooses test connections and sends them. They leave no trace in the cluster.
package trials

import (
	"net/netip"

	"towtank/internal/invariant"
	"towtank/internal/invariant/history"
	"towtank/internal/journey"
	"towtank/sim"
	"towtank/sim/packet"
)

// WireMTU is the length of the longest packet between the nodes, in bytes.
const WireMTU = 1500

// Observation is a new connection and what it has experienced.
type Observation struct {
	Flow    sim.Flow
	Result  sim.Result
	Journey journey.Journey
	// Retries is how many packets before this one were lost because a switch had to ask for a tunnel neighbour.
	Retries int
}

// Sender sends the trials of one world.
type Sender struct {
	cluster     *history.Cluster
	judge       *invariant.Judge
	randomState uint64
	sending     bool
}

// NewSender returns a sender. If it cannot send a trial, it reports that to the judge.
func NewSender(c *history.Cluster, j *invariant.Judge) *Sender { return &Sender{cluster: c, judge: j} }

// Draw returns a number below n, by SplitMix64. Trials do not use the world's random numbers, which would change the
// run.
func (s *Sender) Draw(n int) int {
	s.randomState += 0x9e3779b97f4a7c15
	z := (s.randomState ^ s.randomState>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return int((z ^ z>>31) % uint64(n))
}

// Sending reports whether trials are under way.
func (s *Sender) Sending() bool { return s.sending }

// Prober sends the trials of one Peek. Each finds what the earlier ones have left.
type Prober struct {
	world *sim.World
	probe func(sim.Flow) (sim.Result, error)
	fail  func(error)
}

// Peek calls f, and then undoes what its trials have done. An error is a failure of the rule. It does nothing on a real
// switch, which cannot undo that.
func (s *Sender) Peek(rule *invariant.Rule, f func(Prober)) {
	w := s.cluster.World
	if !w.CanPeek() {
		return
	}
	fail := func(err error) { s.judge.Decide(rule, invariant.Failf("", "a trial could not be sent: %v", err)) }
	s.sending = true
	err := w.Peek(func(probe func(sim.Flow) (sim.Result, error)) { f(Prober{w, probe, fail}) })
	s.sending = false
	if err != nil {
		fail(err)
	}
}

// Send opens a connection, and reports whether that was possible.
func (p Prober) Send(f sim.Flow) (Observation, bool) {
	r, err := p.probe(f)
	if err != nil {
		p.fail(err)
	}
	return Observation{Flow: f, Result: r, Journey: p.world.LastJourney()}, err == nil
}

// Insist is Send for a client that retransmits. It does so only after a switch has asked for a tunnel neighbour, and
// only once for each switch and neighbour. It keeps its port, because another port may lead to another endpoint.
func (p Prober) Insist(f sim.Flow) (Observation, bool) {
	type request struct {
		node      string
		neighbour netip.Addr
	}
	requested := map[request]bool{}
	o, ok := p.Send(f)
	for ok && o.LacksNeighbour() {
		r := request{o.Journey.At(), o.Journey.AwaitedNeighbour()}
		if requested[r] {
			break
		}
		requested[r] = true
		again := f
		again.SPort = o.Result.SPort
		o, ok = p.Send(again)
	}
	if ok && o.Result.Verdict == sim.OK && !o.Result.To.IsValid() {
		o, ok = p.Send(f) // a packet that had waited on the way was answered, and it is not known by whom
	}
	o.Flow = f
	o.Retries = len(requested)
	return o, ok
}

// Refuse sends a datagram from a client that answers the reply with an ICMP error. It reports whether the error has
// reached the server. The journey is that of the error. It insists as Insist does.
func (p Prober) Refuse(f sim.Flow) (o Observation, delivered, ok bool) {
	const maxAttempts = 4 // the request, the reply and the error may each lack one
	for retries := range maxAttempts {
		r, arrived, err := p.world.Refused(f)
		if err != nil {
			p.fail(err)
			return o, false, false
		}
		o = Observation{Flow: f, Result: r, Journey: p.world.LastJourney(), Retries: retries}
		delivered = arrived
		if _, lacks := o.Journey.End.(packet.NoTunnelNeighbour); delivered || !lacks {
			break
		}
	}
	return o, delivered, true
}

// LacksNeighbour reports whether a userspace switch has dropped the packet to ask for a tunnel neighbour.
func (o *Observation) LacksNeighbour() bool {
	_, lacks := o.Journey.End.(packet.NoTunnelNeighbour)
	return lacks && o.Result.Verdict == sim.Drop
}

// Retry returns the observation of a scenario's probe, or of a retransmission if the probe lacked a tunnel neighbour.
func (s *Sender) Retry(rule *invariant.Rule, o Observation) Observation {
	if !o.LacksNeighbour() {
		return o
	}
	f := o.Flow
	f.SPort = 0
	f.Patient = false
	s.Peek(rule, func(p Prober) {
		if again, ok := p.Insist(f); ok {
			again.Flow = o.Flow
			again.Retries = again.Retries + 1
			o = again
		}
	})
	return o
}

// Ping returns an echo request.
func Ping(from *sim.Source, to netip.Addr) sim.Flow {
	if to.Is6() {
		return sim.Flow{From: from, To: to, Proto: packet.ProtoICMPv6}
	}
	return sim.Flow{From: from, To: to, Proto: packet.ProtoICMP}
}
