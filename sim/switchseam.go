package sim

import (
	"fmt"
	"net/netip"
	"strings"

	"towtank/datapath"
	"towtank/sim/effects"
)

// switchSeam implements datapath.Switch on a simulated switch.
type switchSeam struct{ p *proc }

func (s switchSeam) Features() datapath.Features {
	f := s.p.node.features()
	if s.p.node.tunnels.unavailable() {
		f.NoTunnels = s.p.node.nodeConfig.Uplink + " is no bridge of Open vSwitch"
	}
	return f
}

// KeepPorts sets Options.KeepsPorts, and must be called before nodes are added. With that option, the simulated
// switches tell the agents to use the NAT workaround for Open vSwitch before 3.3; see datapath.Features.KeepsPorts.
func (w *World) KeepPorts(keep bool) { w.opts.KeepsPorts = keep }

// features returns the features of the node's switch, as the world's options set them. If the switch runs real Open
// vSwitch code, the switch's own value of KeepsPorts overrides the option.
func (n *Node) features() datapath.Features {
	f := datapath.Features{Datapath: n.world.opts.Datapath, KeepsPorts: n.world.opts.KeepsPorts}
	if real, ok := n.sw.(interface{ Features() datapath.Features }); ok {
		f.KeepsPorts = real.Features().KeepsPorts
	}
	return f
}

func (s switchSeam) Apply(stage datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	n := s.p.node
	class := effects.ClassOf(ops[0].Kind())
	var results []datapath.OpResult
	s.p.effect(effect{
		class: class, units: unitsOf(ops), text: s.p.node.world.opsText(ops), lane: "switch",
		cost: effects.Latency(class, len(ops)),
		do: func() {
			if !n.ovsUp {
				results = datapath.AllResults(len(ops), datapath.Unknown, errOVSDown)
				return
			}
			switch stage {
			case datapath.StagePortAdd, datapath.StagePortDelete:
				results = n.applyPorts(ops)
			case datapath.StageMeterAdd, datapath.StageMeterDelete:
				results = n.sw.ApplyMeters(ops)
			case datapath.StageBundle:
				results = n.sw.ApplyBundle(ops)
			default:
				results = datapath.AllResults(len(ops), datapath.Refused,
					fmt.Errorf("stage %s is not one of the switch", stage))
			}
		},
		fail:    func(err error, unknown bool) { done(datapath.AllResults(len(ops), outcome(unknown), err)) },
		respond: func() { done(results) },
	})
}

var errOVSDown = fmt.Errorf("ovs-vswitchd does not run")

func outcome(unknown bool) datapath.Outcome {
	if unknown {
		return datapath.Unknown
	}
	return datapath.Refused
}

func (s switchSeam) Dump(done func([]datapath.Object, error)) {
	n := s.p.node
	s.p.read("switch", "dump switch", func() func() {
		if !n.ovsUp {
			return func() { done(nil, errOVSDown) }
		}
		objs := n.sw.Dump()
		s.p.sawSwitch = true
		return func() { done(objs, nil) }
	})
}

func (s switchSeam) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	n := s.p.node
	var err error
	s.p.effect(effect{
		class: effects.Flush, text: tuplesText(tuples), lane: "switch",
		do: func() {
			if !n.ovsUp {
				err = errOVSDown
				return
			}
			n.sw.FlushConntrack(tuples)
		},
		fail:    func(e error, _ bool) { done(e) },
		respond: func() { done(err) },
	})
}

func tuplesText(tuples []datapath.Tuple) string {
	texts := make([]string, len(tuples))
	for i, t := range tuples {
		texts[i] = tupleText(t)
	}
	return strings.Join(texts, "; ")
}

// tupleText describes the conntrack entries that t selects, as in "zone=0 proto=17 source=10.10.1.2". It leaves out the
// fields that select every entry.
func tupleText(t datapath.Tuple) string {
	text := fmt.Sprintf("zone=%d", t.Zone)
	add := func(name string, isSet bool, value any) {
		if isSet {
			text += fmt.Sprintf(" %s=%v", name, value)
		}
	}
	add("proto", t.Proto != 0, t.Proto)
	add("source", t.Source.IsValid(), t.Source)
	add("translated-source", t.As.IsValid(), t.As)
	add("frontend", t.Frontend != netip.AddrPort{}, endText(t.Frontend))
	add("backend", t.Backend != netip.AddrPort{}, endText(t.Backend))
	return text
}

// endText formats the address and port of a tuple, either of which may be unset.
func endText(end netip.AddrPort) string {
	switch {
	case !end.Addr().IsValid():
		return fmt.Sprintf("*:%d", end.Port())
	case end.Port() == 0:
		return end.Addr().String()
	}
	return end.String()
}

func (s switchSeam) DumpConntrack(zones []uint16, done func([]datapath.ConntrackEntry, error)) {
	n := s.p.node
	s.p.readConntrack("switch", func() func() {
		if !n.ovsUp {
			return func() { done(nil, errOVSDown) }
		}
		var entries []datapath.ConntrackEntry
		if len(zones) > 0 { // an empty list means all zones to the model, but none to the real driver
			entries = n.sw.DumpConntrack(zones)
		}
		return func() { done(entries, nil) }
	}, func(err error) { done(nil, err) })
}

func (s switchSeam) ResolveTunnel(peers []netip.Addr, done func(error)) {
	n := s.p.node
	var err error
	s.p.effect(effect{
		class: effects.Resolve, text: fmt.Sprint(peers), lane: "switch",
		do: func() {
			for _, a := range peers {
				if !n.tunnels.resolve(a) {
					err = fmt.Errorf("tunnel neighbour %s does not answer", a)
				}
			}
		},
		fail:    func(e error, _ bool) { done(e) },
		respond: func() { done(err) },
	})
}
