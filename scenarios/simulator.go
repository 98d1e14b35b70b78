package scenarios

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"towtank/agent/inspect"
	"towtank/internal/invariant"
	"towtank/internal/invariant/history"
	"towtank/internal/invariant/node"
	rules "towtank/internal/invariant/simulator"
	"towtank/scenarios/check"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// simulate makes a simulator.
func (r *Runner) simulate(o lang.Options, found func([]check.Result)) (Tank, error) {
	w, err := sim.New(worldOptions(o, r.opts))
	if err != nil {
		return nil, err
	}
	var c *rules.Checker
	if !r.opts.NoInvariants {
		c = rules.New(w, cmp.Or(r.opts.Judge, &invariant.Judge{}))
		c.Connections.Thorough = r.opts.CheckProbes
		w.AfterEffect = func() { found(c.AtStep()) }
	}
	if r.opts.Hook != nil {
		r.opts.Hook(w)
	}
	return simulator{w, c}, nil
}

func worldOptions(o lang.Options, run Options) sim.Options {
	most := o.MaxEgressIPsPerNode
	if most == 0 {
		most = -1
	}
	datapath := "netdev"
	if o.Datapath == lang.Kernel {
		datapath = "system"
	}
	return sim.Options{
		Seed: run.Seed, V4: o.IPv4(), V6: o.IPv6(), Traffic: o.Traffic, Tunnel: o.Tunnel, NoProxyAll: !o.ProxyAll,
		NoProxyLoadBalancers: !o.ProxyLoadBalancerIPs, MaxEgressIPsPerNode: most, SkipServices: o.SkipServices,
		LoadBalancerMode: o.LoadBalancerMode, NodePortAddresses: o.NodePortAddresses, ExceptCIDRs: o.ExceptCIDRs,
		PodCIDRSize: o.PodCIDRSize, SecondNIC: o.NICs > 1, Functions: o.Functions, ServiceCIDRs: o.ServiceCIDRs,
		Membership: o.Membership, MemberTimeout: o.MemberTimeout, MemberRejoin: o.MemberRejoin,
		AuditEvery: o.AuditEvery, Dirty: o.Dirty, NodePorts: o.NodePorts, OnLink: o.OnLink, Datapath: datapath,
		LogTo: run.LogTo, RestartAfterDeath: run.RestartAfterDeath, NewSwitch: run.NewSwitch,
		NetworkPolicy: o.NetworkPolicy, Thresholds: o.Thresholds, FlowLog: o.FlowLog, Encryption: o.Encryption,
		Resolvers: o.Resolvers, MinDomainTTL: o.MinDomainTTL, ClusterCIDRs: o.ClusterCIDRs,
		NoFailback: o.NoFailback, StrictEgress: o.StrictEgress, ResolveNames: o.ResolveNames,
		HostRulesFirst: o.HostRulesFirst, FastPath: o.FastPath, UntrackedGossip: o.UntrackedGossip,
		NoLeaveOnStop: o.NoLeaveOnStop, NoTuneConntrack: o.NoTuneConntrack, AgentLog: run.AgentLog,
	}
}

// simulator is a sim.World as a Tank. Methods that are not here are the world's own.
type simulator struct {
	*sim.World
	check *rules.Checker // nil with Options.NoInvariants
}

// machineOf returns what the Runner knows of a source of traffic.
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

// simInvariants finds nothing with Options.NoInvariants, except in Clean, for which a step has asked.
type simInvariants struct{ s simulator }

func (i simInvariants) AfterSettle() []check.Result {
	if i.s.check == nil {
		return nil
	}
	return i.s.check.AfterSettle()
}

func (i simInvariants) End(keep bool) []check.Result {
	if i.s.check == nil {
		return nil
	}
	return i.s.check.End(keep)
}

func (i simInvariants) Clean(name string) []string {
	return node.Clean(history.New(i.s.World), i.s.node(name))
}

func (i simInvariants) Probed(f Flow, r sim.Result) []check.Result {
	flow, err := i.s.flow(f)
	if err != nil || i.s.check == nil { // its machine may be gone
		return nil
	}
	return i.s.check.Probed(flow, r)
}

// judging is called before a probe is sent, and returns the function to call with its result.
func (s simulator) judging(f sim.Flow) func(sim.Result) {
	if s.check == nil {
		return func(sim.Result) {}
	}
	recorded := s.check.Recording(f)
	return func(r sim.Result) {
		recorded(r)
		s.check.Awaited(f, r)
	}
}

// node finds a node, or the pool allocation.
func (s simulator) node(name string) *sim.Node {
	if n := s.World.Node(name); n != nil || name != lang.Controller {
		return n
	}
	return s.Controller()
}

func (s simulator) Nodes() []Machine {
	var out []Machine
	for _, n := range s.World.Nodes() {
		m, gateways := machineOf(n.Name(), n.Transport), machineOf("", n.Gateway)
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

// source finds who sends as it is now: a Pod may have been started anew.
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
	judge := s.judging(flow)
	r, err := s.World.Probe(patient(flow))
	judge(r)
	return r, err
}

// simConn is a sim.Conn as a Conn.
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
	judge := s.judging(flow)
	c, err := s.World.Open(patient(flow))
	if err != nil {
		return nil, err
	}
	judge(c.Last())
	return simConn{c}, nil
}

// simStream is a sim.Stream as a Stream.
type simStream struct{ *sim.Stream }

func (s simStream) Stop() []sim.Result {
	s.Stream.Stop()
	return s.Beats
}

func (s simulator) Stream(name string, f Flow, every time.Duration, one bool) Stream {
	flow, _ := s.flow(f) // where it comes from is asked at each connection
	return simStream{s.StartStream(name, flow, func() (*sim.Source, error) { return s.source(f.From) }, every, one)}
}

func (s simulator) Inject(from Machine, fields []sim.Field) (sim.Injected, error) {
	src, err := s.source(from)
	if err != nil {
		return sim.Injected{}, err
	}
	return s.World.Inject(src, fields)
}

func (s simulator) Traced(do func()) []TraceLine {
	steps := s.World.Traced(do)
	out := make([]TraceLine, 0, len(steps))
	for _, t := range steps {
		out = append(out, TraceLine{Node: t.Node, Where: t.Where, Text: t.Text, Owner: s.owner(t), Drop: t.Drop,
			Event: t.Event})
	}
	return out
}

// owner names the owner of a flow on a node in Kubernetes' words.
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

// Bounds of the writes that are told in text.
const (
	maxFirstWrites = 5
	maxWriteText   = 300
)

func (s simulator) Writes(node string, match func(units []string) bool) (Writes, error) {
	n := s.node(node)
	w := Writes{Count: n.Writes(match), First: map[string][]string{}}
	for _, e := range n.MarkedJournal() {
		seam := effects.SeamOf(e.Class)
		if len(w.First[seam]) == maxFirstWrites || match != nil && !match(e.Units) && !match(e.About) {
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

func (s simulator) Do(st lang.Step) (string, error) { return simulated.Do(s, st) }

func (s simulator) Report() Report {
	return Report{LogHash: s.LogHash(), FaultsUnused: s.UnusedFaults()}
}
