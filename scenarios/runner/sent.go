package runner

import (
	"errors"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// Sent holds the result and the packet trace of one connection.
type Sent struct {
	From, To string // in scenario syntax
	Result   sim.Result
	Why      string // explains a missing answer, like Step.Why; "" if the verdict is ok
	Way      []TraceLine

	reason failure.Reason // the typed form of Why
}

// connectAndReport opens a connection by calling the function connect, and returns the result. If Options.Sent is set
// and the backend is the simulator, it also traces the connection, and passes the result and the trace to Options.Sent.
func (r *Runner) connectAndReport(
	from lang.Address, to lang.Target, f Flow, connect func() (sim.Result, error),
) (sim.Result, error) {
	if _, simulated := r.tank.(simulator); r.opts.Sent == nil || !simulated {
		return connect()
	}
	var res sim.Result
	var err error
	trace := r.tank.Traced(func() { res, err = connect() })
	if err == nil {
		r.opts.Sent(r.newSent(from, to, f, res, trace))
	}
	return res, err
}

// reportFailedPacket passes the trace of the failed step s to Options.Sent. It is for packets that connectAndReport has
// not reported.
func (r *Runner) reportFailedPacket(from lang.Address, to lang.Target, res sim.Result, s *Step) {
	if _, simulated := r.tank.(simulator); simulated && r.opts.Sent != nil && len(s.Trace) > 0 {
		r.opts.Sent(Sent{From: from.String(), To: to.String(), Result: res, Why: s.Why, Way: s.Trace})
	}
}

func (r *Runner) newSent(from lang.Address, to lang.Target, f Flow, res sim.Result, trace []TraceLine) Sent {
	s := Sent{From: from.String(), To: to.String(), Result: res, Way: trace}
	if res.Verdict != sim.OK {
		s.reason = r.explainer.explainConnection(from, to, nil, f, res, trace)
		s.Why = s.reason.Text
	}
	return s
}

// Live gives access to a run after its last step (see Options.Live), to inspect the cluster and to run more steps and
// probes.
type Live struct{ r *Runner }

// Try opens the connection of probe p, and returns the result and the packet trace. It then undoes the connection's
// effects on the simulation. Try returns an error on backends other than the simulator.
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

// Flow converts the probe p to a sim.Flow with resolved addresses, without sending anything. The flow's destination is
// invalid if the target has no address yet. Flow returns an error on backends other than the simulator.
func (l *Live) Flow(p lang.Probe) (sim.Flow, error) {
	_, flow, err := l.flow(p)
	return flow, err
}

func (l *Live) flow(p lang.Probe) (Flow, sim.Flow, error) {
	tank, ok := l.r.tank.(simulator)
	if !ok {
		return Flow{}, sim.Flow{}, errors.New("packets can be tried in the simulator only")
	}
	f, err := l.r.resolver.flow(p.From, p.To, p.Flow)
	if err != nil && !errors.Is(err, errNoAddress) {
		return f, sim.Flow{}, err
	}
	flow, err := tank.flow(f)
	return f, flow, err
}

// peek opens the connection f, and returns the result and the packet trace. It then undoes all changes that the
// connection made to the simulation.
func (s simulator) peek(f sim.Flow) (res sim.Result, trace []TraceLine, err error) {
	trace = s.Traced(func() {
		if peek := s.Peek(func(probe func(sim.Flow) (sim.Result, error)) { res, err = probe(f) }); err == nil {
			err = peek
		}
	})
	return res, trace, err
}

// World returns the simulated world, or nil if the backend is not the simulator.
func (l *Live) World() *sim.World {
	if s, ok := l.r.tank.(simulator); ok {
		return s.World
	}
	return nil
}

// Dump returns the complete state of node as text, like a dump step.
func (l *Live) Dump(node string) (string, error) {
	n, err := l.r.resolver.node(lang.NodeRef{Name: node})
	if err != nil {
		return "", err
	}
	return l.r.tank.Dump(n.Name, "")
}
