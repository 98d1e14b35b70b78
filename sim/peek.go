package sim

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"towtank/internal/journey"
	"towtank/sim/host"
	"towtank/sim/schedule"
)

// Source ports of packets that leave no trace: below those that scenarios' clients are given, and below
// node ports.
const (
	peekPortFirst = 20000
	peekPorts     = 9000
)

// peekState is what Peek has to put back besides what machines note themselves.
type peekState struct {
	via map[externalDst]netip.Addr // routes of externals as they were; invalid: none
	log *schedule.Log
	// joined are the namespaces of Pods that packets came to, if the peek began without them.
	joined  []*host.Netns
	journey journey.Journey // of its last probe
}

type externalDst struct {
	x   *External
	dst netip.Addr
}

// Peek runs f, whose probes leave no trace: connections, learned flows, neighbours, tokens of meters, and
// counters are afterwards as they were, and no client's next source port is another. Within f a probe
// finds what an earlier one left. Nothing but probes may happen in f.
func (w *World) Peek(f func(probe func(Flow) (Result, error))) error {
	spaces := w.allNamespaces
	if w.isLarge() { // a Pod joins the peek with its first packet
		spaces = w.machineNamespaces
	}
	return w.withRollback(spaces(), true, func() {
		f(func(fl Flow) (Result, error) {
			if fl.From.NS != nil {
				w.joinPeek(fl.From.NS)
			}
			if fl.SPort == 0 {
				fl.SPort = w.nextPeekPort()
			}
			return w.Probe(fl)
		})
	})
}

// nextPeekPort skips the ports that flows have asked for, because a connection may still have one.
func (w *World) nextPeekPort() uint16 {
	for range peekPorts {
		w.peekPort = (w.peekPort + 1) % peekPorts
		if !w.traffic.chosenPorts[peekPortFirst+uint16(w.peekPort)] {
			break
		}
	}
	return peekPortFirst + uint16(w.peekPort)
}

// withRollback runs f, and undoes what its packets did to the switches and to these namespaces.
func (w *World) withRollback(spaces []*host.Netns, tick bool, f func()) error {
	if w.peek != nil {
		return fmt.Errorf("a peek inside a peek")
	}
	if !w.CanPeek() {
		return fmt.Errorf("the switches of this world cannot undo what packets do to them")
	}
	w.peek = &peekState{via: map[externalDst]netip.Addr{}, log: w.log}
	w.log = schedule.NewLog(epoch, nil)
	ins := make([]int, len(w.nodeOrder))
	for _, ns := range spaces {
		if tick {
			ns.Tick() // what was due before is no trace of ours
		}
	}
	for i, n := range w.nodeOrder {
		ins[i] = n.packetIns
		n.sw.(peeker).BeginPeek()
		n.tunnels.neighbours.beginPeek()
	}
	for _, ns := range spaces {
		ns.BeginPeek()
	}
	f()
	for _, ns := range slices.Concat(spaces, w.peek.joined) {
		if ns.Peeking() { // one that a packet came to in the ticks is there twice
			ns.EndPeek()
		}
	}
	for i, n := range w.nodeOrder {
		n.packetIns = ins[i]
		n.sw.(peeker).EndPeek()
		n.tunnels.neighbours.endPeek()
	}
	p := w.peek
	w.peek = nil
	w.log = p.log
	//determinism:ignore each route is restored by itself, and an error is a fault of the model
	for k, via := range p.via {
		if err := k.x.route(k.dst, via); err != nil {
			return err
		}
	}
	return nil
}

// allNamespaces returns every network namespace of the world, in a fixed order.
func (w *World) allNamespaces() []*host.Netns {
	out := w.machineNamespaces()
	for _, s := range kubeletOf(w).Sandboxes() {
		out = append(out, s.Net)
	}
	return out
}

// machineNamespaces returns the network namespaces that are not those of Pods, in a fixed order.
func (w *World) machineNamespaces() []*host.Netns {
	out := make([]*host.Netns, 0, len(w.nodeOrder)+len(w.extOrder)+len(w.nets)+2)
	for _, n := range w.nodeOrder {
		out = append(out, n.ns)
	}
	for _, x := range w.extOrder {
		out = append(out, x.ns)
	}
	for _, name := range slices.Sorted(maps.Keys(w.nets)) {
		out = append(out, w.nets[name].ns)
	}
	if w.traffic.endpointNS != nil {
		out = append(out, w.traffic.endpointNS)
	}
	return out
}
