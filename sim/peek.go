package sim

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"towtank/sim/host"
	"towtank/sim/journey"
	"towtank/sim/schedule"
)

// The range of source ports for probes inside World.Peek. It lies below the ports that ordinary clients get, and below
// the default NodePort range.
const (
	peekPortFirst = 20000
	peekPorts     = 9000
)

// peekState holds the state of a running World.Peek, which is needed to roll its probes back. Hosts and switches record
// their own changes, so those are not here.
type peekState struct {
	via map[externalDst]netip.Addr // earlier routes of external hosts; invalid if there was none
	log *schedule.Log
	// joined are the Pod namespaces that were added after the peek began, see joinPeek.
	joined  []*host.Netns
	journey journey.Journey // of its last probe
}

type externalDst struct {
	x   *External
	dst netip.Addr
}

// Peek calls f with a function that sends one probe. Afterwards it rolls back new conntrack entries, learned flows,
// neighbours and meter tokens. It does not roll back changes to existing conntrack entries, learned path MTUs, or the
// packet counters of flows. The probes do not affect the source ports of later connections.
//
// Within f, a probe sees the state that earlier probes left. f must do nothing but send probes. Peek returns an error
// if it is nested, or if CanPeek is false.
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

// nextPeekPort returns the next source port for a probe inside World.Peek. It skips ports that a Flow has requested
// explicitly, because a connection may still use them.
func (w *World) nextPeekPort() uint16 {
	for range peekPorts {
		w.peekPort = (w.peekPort + 1) % peekPorts
		if !w.traffic.chosenPorts[peekPortFirst+uint16(w.peekPort)] {
			break
		}
	}
	return peekPortFirst + uint16(w.peekPort)
}

// withRollback calls f, and then undoes the changes that World.Peek lists, in all switches and in the given network
// namespaces. If tick is set, it first runs the timers that are due in those namespaces.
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
			ns.Tick() // timers that were already due must not be rolled back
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
		if ns.Peeking() { // a namespace that got a packet during the ticks is listed twice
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

// machineNamespaces returns all network namespaces except those of Pods, in a fixed order.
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
