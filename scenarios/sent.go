package scenarios

import (
	"errors"

	"towtank/scenarios/lang"
	"towtank/sim"
)

// Sent is a connection that a step has made, and the way that its packets took.
type Sent struct {
	From, To string // as a scenario writes them
	Result   sim.Result
	Why      string // why there was no answer, as in Step; "" if there was one
	Way      []TraceLine
}

// connectAndReport makes a connection with do, and reports it with its trace to Options.Sent, if that is set.
func (r *Runner) connectAndReport(from lang.Address, to lang.Target, f Flow, do func() (sim.Result, error)) (sim.Result, error) {
	if _, simulated := r.tank.(simulator); r.opts.Sent == nil || !simulated {
		return do()
	}
	var res sim.Result
	var err error
	trace := r.tank.Traced(func() { res, err = do() })
	if err == nil {
		r.opts.Sent(r.newSent(from, to, f, res, trace))
	}
	return res, err
}

func (r *Runner) newSent(from lang.Address, to lang.Target, f Flow, res sim.Result, trace []TraceLine) Sent {
	s := Sent{From: from.String(), To: to.String(), Result: res, Way: trace}
	if res.Verdict != sim.OK {
		s.Why = r.explainConnection(from, to, nil, f, res, trace)
	}
	return s
}

// Live is a simulation that stays after its last step (Options.NoEnd), to look around and try packets in it.
type Live struct{ r *Runner }

// Try makes the connection of a probe. The simulation is afterwards as if it had not been made.
func (l *Live) Try(p lang.Probe) (Sent, error) {
	f, flow, err := l.flow(p)
	if err != nil {
		return Sent{}, err
	}
	res, trace, err := l.r.tank.(simulator).peek(flow)
	if err != nil {
		return Sent{}, err
	}
	return l.r.newSent(p.From, p.To, f, res, trace), nil
}

// Flow returns the connection that a probe would make. Its destination is invalid if that has no address yet.
func (l *Live) Flow(p lang.Probe) (sim.Flow, error) {
	_, flow, err := l.flow(p)
	return flow, err
}

func (l *Live) flow(p lang.Probe) (Flow, sim.Flow, error) {
	tank, ok := l.r.tank.(simulator)
	if !ok {
		return Flow{}, sim.Flow{}, errors.New("packets can be tried in the simulator only")
	}
	f, err := l.r.flow(p.From, p.To, p.Flow)
	if err != nil && !errors.Is(err, errNoAddress) {
		return f, sim.Flow{}, err
	}
	flow, err := tank.flow(f)
	return f, flow, err
}

// peek makes a connection and returns the way of its packets. It takes back all that the connection changed.
func (s simulator) peek(f sim.Flow) (res sim.Result, trace []TraceLine, err error) {
	trace = s.Traced(func() {
		if peek := s.Peek(func(probe func(sim.Flow) (sim.Result, error)) { res, err = probe(f) }); err == nil {
			err = peek
		}
	})
	return res, trace, err
}

// World is the simulated world; nil of real nodes.
func (l *Live) World() *sim.World {
	if s, ok := l.r.tank.(simulator); ok {
		return s.World
	}
	return nil
}

// Dump returns what is on a node, as a dump step shows it.
func (l *Live) Dump(node string) (string, error) {
	n, err := l.r.node(lang.NodeRef{Name: node})
	if err != nil {
		return "", err
	}
	return l.r.tank.Dump(n.Name, "")
}
