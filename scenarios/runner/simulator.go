package runner

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"towtank/agent/inspect"
	"towtank/datapath/modes"
	"towtank/scenarios/judge"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/node"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// newSimulator creates the default backend, which is a simulated world. Unless Options.NoInvariants is set, it also
// creates an invariant checker. That checker calls onViolation with the violations that occur during a step.
func (r *Runner) newSimulator(o lang.Options, onViolation func([]invariant.Result)) (Tank, error) {
	w, err := sim.New(worldOptions(o, r.opts))
	if err != nil {
		return nil, err
	}
	var c *judge.Checker
	if !r.opts.NoInvariants {
		c = judge.New(w, cmp.Or(r.opts.Judge, &invariant.Judge{}))
		c.Connections.Thorough = r.opts.CheckProbes
		w.AfterEffect = func() { onViolation(c.AtStep()) }
	}
	if r.opts.Hook != nil {
		r.opts.Hook(w)
	}
	return simulator{w, c}, nil
}

func worldOptions(o lang.Options, run Options) sim.Options {
	world := sim.Options{
		Settings:          o.Settings,
		Seed:              run.Seed,
		V4:                o.IPv4(),
		V6:                o.IPv6(),
		Datapath:          modes.UserspaceDatapath,
		PodCIDRSize:       o.PodCIDRSize,
		SecondNIC:         o.NICs > 1,
		Functions:         o.Functions,
		NodePorts:         o.NodePorts,
		OnLink:            o.OnLink,
		Dirty:             o.Dirty,
		Thresholds:        o.Thresholds,
		LogTo:             run.LogTo,
		AgentLog:          run.AgentLog,
		NewSwitch:         run.NewSwitch,
		RestartAfterDeath: run.RestartAfterDeath,
		Slowdown:          run.Slowdown,
	}
	if o.Datapath == lang.Kernel {
		world.Datapath = modes.KernelDatapath
	}
	return world
}

// simulator adapts a sim.World to the Tank interface. The embedded World provides the methods that are not defined
// here.
type simulator struct {
	*sim.World
	checker *judge.Checker // nil with Options.NoInvariants
}

// machineOf returns a Machine with the given name. It calls the function addr once for IPv4 and once for IPv6, and
// keeps the addresses that are valid.
func machineOf(name string, addr func(v6 bool) netip.Addr) Machine {
	m := Machine{Name: name}
	for _, v6 := range []bool{false, true} {
		if a := addr(v6); a.IsValid() {
			m.Addrs = append(m.Addrs, a)
		}
	}
	return m
}

func (s simulator) API(f func(k *kube.Cluster)) { f(s.Kube) }

func (s simulator) Invariants() Invariants { return simInvariants{s} }

// simInvariants implements Invariants for the simulator. With Options.NoInvariants, all methods except Clean do
// nothing. Clean still runs, because an expect-clean step requests that check explicitly.
type simInvariants struct{ s simulator }

func (i simInvariants) AfterSettle() []invariant.Result {
	if i.s.checker == nil {
		return nil
	}
	return i.s.checker.AfterSettle()
}

func (i simInvariants) End(keep bool) []invariant.Result {
	if i.s.checker == nil {
		return nil
	}
	return i.s.checker.End(keep)
}

func (i simInvariants) Clean(name string) []string {
	return node.Clean(history.New(i.s.World), i.s.node(name))
}

func (i simInvariants) Probed(f Flow, r sim.Result) []invariant.Result {
	flow, err := i.s.flow(f)
	if err != nil || i.s.checker == nil { // the flow's sender may no longer exist
		return nil
	}
	return i.s.checker.Probed(flow, r)
}

// beginProbeCheck prepares the invariant checks for the connection f. Call it before opening the connection.
// Afterwards, call the returned function with the connection's result.
func (s simulator) beginProbeCheck(f sim.Flow) func(sim.Result) {
	if s.checker == nil {
		return func(sim.Result) {}
	}
	recorded := s.checker.Recording(f)
	return func(r sim.Result) {
		recorded(r)
		s.checker.Awaited(f, r)
	}
}

// node returns the simulated node with the given name, or nil. The name "controller" selects the controller, unless a
// node has that name.
func (s simulator) node(name string) *sim.Node {
	if n := s.World.Node(name); n != nil || name != lang.Controller {
		return n
	}
	return s.Controller()
}

func (s simulator) Nodes() []Machine {
	var out []Machine
	for _, n := range s.World.Nodes() {
		m := machineOf(n.Name(), n.Transport)
		gateways := machineOf("", n.Gateway)
		m.Gateways = gateways.Addrs
		out = append(out, m)
	}
	return out
}

func (s simulator) Externals() []Machine {
	var out []Machine
	for _, x := range s.World.Externals() {
		out = append(out, machineOf(x.Name(), x.Addr))
	}
	return out
}

func (s simulator) Pod(key string) (Machine, error) {
	src, err := s.PodSource(key)
	if err != nil {
		return Machine{}, err
	}
	return machineOf(key, src.Addr), nil
}

// source returns the simulator's current traffic source for machine m. It looks the machine up by name each time,
// because a Pod may have restarted since m was obtained.
func (s simulator) source(m Machine) (*sim.Source, error) {
	if n := s.World.Node(m.Name); n != nil {
		return s.NodeSource(n), nil
	}
	if x := s.External(m.Name); x != nil {
		return s.ExternalSource(x), nil
	}
	return s.PodSource(m.Name)
}

func (s simulator) flow(f Flow) (sim.Flow, error) {
	from, err := s.source(f.From)
	return sim.Flow{
		From: from, Bind: f.Bind, To: f.To, Port: f.Port, Proto: f.Proto, SPort: f.SPort, Size: f.Size, DF: f.DF,
		Next: s.World.Node(f.Next), HTTP: f.HTTP, EveryEndpoint: f.EveryEndpoint, Unbound: f.Unbound,
	}, err
}

func (s simulator) Probe(f Flow) (sim.Result, error) {
	flow, err := s.flow(f)
	if err != nil {
		return sim.Result{}, err
	}
	judge := s.beginProbeCheck(flow)
	r, err := s.World.Probe(waitingForHeldPackets(flow))
	judge(r)
	return r, err
}

// simConn adapts a sim.Conn to the Conn interface.
type simConn struct{ *sim.Conn }

func (c simConn) Send(size int, df bool) sim.Result {
	c.Shape(size, df)
	return c.Conn.Send()
}

func (c simConn) WasReset() bool { return c.Reset }

func (s simulator) Open(f Flow) (Conn, error) {
	flow, err := s.flow(f)
	if err != nil {
		return nil, err
	}
	judge := s.beginProbeCheck(flow)
	c, err := s.World.Open(waitingForHeldPackets(flow))
	if err != nil {
		return nil, err
	}
	judge(c.Last())
	return simConn{c}, nil
}

// simStream adapts a sim.Stream to the Stream interface.
type simStream struct{ *sim.Stream }

func (s simStream) Stop() []sim.Result {
	s.Stream.Stop()
	return s.Beats
}

func (s simulator) Stream(name string, f Flow, every time.Duration, one bool) Stream {
	flow, _ := s.flow(f) // the source is looked up again for each connection
	return simStream{s.StartStream(name, flow, func() (*sim.Source, error) { return s.source(f.From) }, every, one)}
}

func (s simulator) Inject(from Machine, fields []sim.Field) (sim.Injected, error) {
	src, err := s.source(from)
	if err != nil {
		return sim.Injected{}, err
	}
	return s.World.Inject(src, fields)
}

func (s simulator) Traced(do func()) []TraceLine { return s.traceLines(s.World.Traced(do)) }

// traceLines converts the steps of a trace, and adds the owner of each flow.
func (s simulator) traceLines(steps []packet.TraceStep) []TraceLine {
	out := make([]TraceLine, 0, len(steps))
	for _, t := range steps {
		out = append(out, TraceLine{Node: t.Node, Where: t.Where, Text: t.Text, Owner: s.owner(t), Drop: t.Drop,
			Event: t.Event})
	}
	return out
}

// owner describes what the OpenFlow flow in the trace step t is for, such as "Pod default/web". It returns "" if the
// trace step did not happen on a node, or if the node's agent does not know the flow.
func (s simulator) owner(t packet.TraceStep) string {
	if n := s.World.Node(t.Node); n != nil {
		return n.Owner(t.Cookie)
	}
	return ""
}

func (s simulator) Objects(node string, match func(unit string) bool) ([]string, error) {
	var out []string
	for _, o := range s.node(node).ObjectsOf(match) {
		out = append(out, o.Key().String())
	}
	return out, nil
}

// These constants limit the sample of an agent's writes in Writes.First. maxFirstWrites is the number of writes for
// each destination (switch, host or API), and maxWriteText is the bytes of text for each write.
const (
	maxFirstWrites = 5
	maxWriteText   = 300
)

func (s simulator) Writes(node string, match func(units []string) bool) (Writes, error) {
	n := s.node(node)
	w := Writes{Count: n.Writes(match), First: map[string][]string{}}
	for _, e := range n.MarkedJournal() {
		seam := effects.SeamOf(e.Class)
		if len(w.First[seam]) == maxFirstWrites {
			continue
		}
		if match != nil && !match(e.Units) && !match(e.About) {
			continue
		}
		text := e.Text
		if len(text) > maxWriteText {
			text = text[:maxWriteText] + "…"
		}
		w.First[seam] = append(w.First[seam], fmt.Sprintf("%s %v: %s", e.Class, e.Units, text))
	}
	return w, nil
}

func (s simulator) Dump(node, what string) (string, error) {
	return s.DumpText(s.node(node), what), nil
}

func (s simulator) Service(node, of string, client netip.Addr) (inspect.Service, error) {
	return s.node(node).Service(of, client)
}

func (s simulator) BeginStep(line, text string) {
	s.World.BeginStep(text)
	s.Note(line, text)
}

func (s simulator) Do(st lang.Step) (string, error) { return simulatorSteps.Do(s, st) }

func (s simulator) Report() Report {
	return Report{LogHash: s.LogHash(), FaultsUnused: s.UnusedFaults()}
}
