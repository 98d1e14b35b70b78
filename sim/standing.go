package sim

import (
	"errors"

	"towtank/sim/journey"
)

// PeekStreams sends one more packet on the connection of each stream that keeps a single connection, for the invariant
// checks. It rolls the packet back as World.Peek does, and then calls visit with the connection, its flow, and the
// packet's result and path. It skips a connection whose client has stopped or restarted.
func (w *World) PeekStreams(visit func(*Conn, Flow, Result, journey.Journey)) error {
	for _, s := range w.streams {
		c := s.conn
		if c == nil || !c.open || c.lostSocket {
			continue
		}
		f := c.flow
		client, err := s.from()
		if err != nil || client.NS != f.From.NS || client.AddrTo(f.To) != c.src {
			continue
		}
		var result Result
		var path journey.Journey
		peekErr := w.withRollback(w.allNamespaces(), true, func() {
			if x := client.Ext; x != nil {
				err = x.prepare(f.To, f.Next)
			}
			result = c.Send()
			path = w.LastJourney()
		})
		if err = errors.Join(err, peekErr); err != nil {
			return err
		}
		visit(c, f, result, path)
	}
	return nil
}

// noteLostSockets marks the connections of the streams whose socket was on node n, which has rebooted.
func (w *World) noteLostSockets(n *Node) {
	for _, s := range w.streams {
		if s.conn != nil && s.conn.flow.From.NS == n.ns {
			s.conn.lostSocket = true
		}
	}
}
