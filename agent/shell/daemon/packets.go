//go:build linux

package daemon

import "towtank/datapath/openflow"

// packetIn passes a packet from the switch to the agent's Inbox, which turns packets into events for the loop. The
// Inbox may send a packet in response. packetIn runs on the OVS driver's goroutine.
func (n *node) packetIn(in *openflow.PacketIn) {
	if n.connections == nil {
		return
	}
	port := uint32(in.Get(openflow.InPort).Lo)
	err := n.connections.Inbox.Take(in, func(actions []openflow.Action, frame []byte) error {
		return n.send(port, actions, frame)
	})
	if err != nil {
		n.o.Log.Error(err, "Failed to reply to packet-in", "port", port)
	}
}

// packetOut makes the switch apply the actions to the Ethernet frame, as if the frame had arrived on the given port. A
// failure is only logged, because a retransmission makes up for the loss.
func (n *node) packetOut(port uint32, actions []openflow.Action, frame []byte) {
	if err := n.send(port, actions, frame); err != nil {
		n.o.Log.V(2).Info("Failed to send packet-out", "port", port, "err", err)
	}
}

func (n *node) send(port uint32, actions []openflow.Action, frame []byte) error {
	if sw := n.sharedSwitch.Load(); sw != nil {
		return sw.PacketOut(port, actions, frame)
	}
	return nil
}
