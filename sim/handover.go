package sim

import (
	"fmt"
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/sim/effects"
	"towtank/sim/ovs"
)

// sendHandover implements agent.Seams.SendHandover. It delivers message m to the agent of the named node after 1 ms.
// The message is lost if that agent is not running, or if the two nodes cannot reach each other.
func (p *proc) sendHandover(node string, m boundary.Handover) {
	from := p.node
	w := p.node.world
	w.queue.After(time.Millisecond, boundary.Work, from.name+"/handover", "to "+node, func() {
		if to := w.nodes[node]; to != nil && to.agent != nil && (to == from || w.connected(from.name, node)) {
			receiver := to.agent
			receiver.post("handover", func() { receiver.handle(m) })
		}
	})
}

// connectionsSeam implements datapath.KernelConnections on the conntrack tables of a simulated host and its switch.
type connectionsSeam struct{ p *proc }

func (s connectionsSeam) OpenConnections(_ []netip.Addr, done func([]datapath.OpenConnection, error)) {
	n := s.p.node
	s.p.readConntrack("connections", func() func() {
		list := n.ns.OpenConnections()
		if model, ok := n.sw.(*ovs.Switch); ok {
			list = append(list, model.OpenConnections()...)
		}
		return func() { done(list, nil) }
	}, func(err error) { done(nil, err) })
}

func (s connectionsSeam) RestoreConnections(list []datapath.OpenConnection, done func(error)) {
	n := s.p.node
	s.p.effect(effect{
		class: effects.Flush, text: fmt.Sprintf("restore %d entries", len(list)), lane: "connections",
		do: func() {
			s.p.restored = list
			s.p.restoredAt = n.world.Now()
			for _, c := range list {
				if c.Zone == 0 {
					n.ns.RestoreConnection(c)
				} else if model, ok := n.sw.(*ovs.Switch); ok {
					model.RestoreConnection(c)
				}
			}
		},
		fail:    func(err error, _ bool) { done(err) },
		respond: func() { done(nil) },
	})
}
