// Package trials chooses and sends trials: test connections that a rule opens on its own, in addition to the probes of
// the scenario. The world rolls back their effects, so they leave no state in the cluster. Start with Sender.Peek.
package trials

import (
	"net/netip"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/sim"
	"towtank/sim/journey"
	"towtank/sim/packet"
)

// WireMTU is the MTU of the network between the nodes, in bytes.
const WireMTU = 1500

// Observation is a new connection together with its result and the path that its packets took.
type Observation struct {
	Flow    sim.Flow
	Result  sim.Result
	Journey journey.Journey
	// Retries is the number of earlier attempts that were lost because a switch first had to resolve a tunnel
	// neighbour.
	Retries int
}

// Sender sends trials in one simulated cluster. A trial is a test connection whose effects are rolled back afterwards.
// Sender also provides the random numbers for choosing trials.
type Sender struct {
	cluster     *history.Cluster
	judge       *invariant.Judge
	randomState uint64
	sending     bool
}

// NewSender returns a Sender that reports a failure to j if a test connection cannot be sent.
func NewSender(c *history.Cluster, j *invariant.Judge) *Sender { return &Sender{cluster: c, judge: j} }

// Draw returns a pseudo-random number in [0, n), using SplitMix64. The Sender has its own generator, because taking
// numbers from the simulator's generator would change the run.
func (s *Sender) Draw(n int) int {
	s.randomState += 0x9e3779b97f4a7c15
	z := (s.randomState ^ s.randomState>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return int((z ^ z>>31) % uint64(n))
}

// Sending reports whether test connections are being sent, that is, whether a call of Peek is in progress.
func (s *Sender) Sending() bool { return s.sending }

// Prober sends test connections during one call of Sender.Peek. Each connection sees the state, such as conntrack
// entries, that the earlier connections of that call have left.
type Prober struct {
	world *sim.World
	probe func(sim.Flow) (sim.Result, error)
	fail  func(error)
}

// Peek calls the function f with a Prober, and then rolls back the effects of the test connections that f has sent. An
// error in sending counts as a failure of the given rule. Peek does not call f if the simulator uses a real Open
// vSwitch, because a real switch cannot roll back.
func (s *Sender) Peek(rule *invariant.Rule, f func(Prober)) {
	w := s.cluster.World
	if !w.CanPeek() {
		return
	}
	fail := func(err error) { s.reportError(rule, err) }
	s.sending = true
	err := w.Peek(func(probe func(sim.Flow) (sim.Result, error)) { f(Prober{w, probe, fail}) })
	s.sending = false
	if err != nil {
		fail(err)
	}
}

// Branches opens the connection f once for each choice that the switches have, and rolls back the effects. See
// sim.World.Branches. It must not be called during Peek.
func (s *Sender) Branches(f sim.Flow) ([]sim.Branch, error) {
	s.sending = true
	defer func() { s.sending = false }()
	return s.cluster.World.Branches(f)
}

func (s *Sender) reportError(rule *invariant.Rule, err error) { s.judge.Record(rule, SendFailed(err)) }

// SendFailed returns the verdict of a rule whose test connection the simulator has rejected with the error err.
func SendFailed(err error) invariant.Verdict {
	return invariant.Decide(invariant.Failf("", "a trial could not be sent: %v", err))
}

// Send opens the connection f and returns its observation. It returns false if f could not be sent at all; a connection
// that is dropped or rejected still returns true.
func (p Prober) Send(f sim.Flow) (Observation, bool) {
	r, err := p.probe(f)
	if err != nil {
		p.fail(err)
	}
	return Observation{Flow: f, Result: r, Journey: p.world.LastJourney()}, err == nil
}

// SendWithRetry opens the connection f like Send. It retransmits if a switch has dropped the packet in order to resolve
// the MAC address of a tunnel's next hop. It retries once for each switch and next hop. A retry keeps the source port,
// because another port may lead to another endpoint.
func (p Prober) SendWithRetry(f sim.Flow) (Observation, bool) {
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
		o, ok = p.Send(f) // a queued earlier packet got the reply, so the server is unknown
	}
	o.Flow = f
	o.Retries = len(requested)
	return o, ok
}

// SendAndRejectReply sends the datagram f, and makes the client respond to the server's reply with an ICMP error. It
// retries if a switch has dropped a packet in order to resolve the MAC address of a tunnel's next hop.
//
// o describes the last attempt, and o.Journey is the path of the ICMP error. delivered is true if the ICMP error
// reached the server. ok is false if the datagram could not be sent at all.
func (p Prober) SendAndRejectReply(f sim.Flow) (o Observation, delivered, ok bool) {
	const maxAttempts = 4 // the request, the reply and the error may each lack a tunnel neighbour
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

// LacksNeighbour reports whether a userspace switch has dropped the packet because it first had to resolve the MAC
// address of the tunnel's next hop.
func (o *Observation) LacksNeighbour() bool {
	_, lacks := o.Journey.End.(packet.NoTunnelNeighbour)
	return lacks && o.Result.Verdict == sim.Drop
}

// Retry repeats the observed connection o if a switch dropped it in order to resolve the MAC address of a tunnel's next
// hop. It rolls back the effects of the repetition, and returns the new observation. In all other cases it returns o
// unchanged.
func (s *Sender) Retry(rule *invariant.Rule, o Observation) Observation {
	if !o.LacksNeighbour() {
		return o
	}
	f := o.Flow
	f.SPort = 0
	f.Patient = false
	s.Peek(rule, func(p Prober) {
		if again, ok := p.SendWithRetry(f); ok {
			again.Flow = o.Flow
			again.Retries++
			o = again
		}
	})
	return o
}

// Ping returns the flow of an echo request. It uses ICMPv6 if the destination is an IPv6 address, and ICMP otherwise.
func Ping(from *sim.Source, to netip.Addr) sim.Flow {
	if to.Is6() {
		return sim.Flow{From: from, To: to, Proto: packet.ProtoICMPv6}
	}
	return sim.Flow{From: from, To: to, Proto: packet.ProtoICMP}
}
