package sim

import (
	"bytes"

	"towtank/agent"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// newInbox returns the queue through which packet-ins reach the agent's event loop. The queue passes each packet on at
// once. That is safe, because no packet moves while an agent's loop runs. The simulator applies any delay before a
// packet reaches the queue.
func newInbox(n *Node, loop *agent.Loop) *agent.Inbox {
	return &agent.Inbox{Post: func(drain func()) { drain() }, Handle: loop.Handle, Encryption: n.encryption.running}
}

// packetIn handles a packet that the switch has sent to the agent.
func (n *Node) packetIn(in ovs.PacketIn) {
	if !pipeline.IsCopy(in.Userdata) {
		n.packetIns++
	}
	switch {
	case pipeline.IsAnswer(in.Userdata):
		n.copyDNSReply(in)
		return
	case pipeline.IsCopy(in.Userdata) && n.world.peek != nil:
		return
	}
	wire := toWirePacketIn(in)
	n.noteDenied(in.Packet, &wire)
	switch send := n.replySender(in, wire.Packet); {
	case pipeline.IsHeld(in.Userdata):
		n.hold(in, &wire)
	case !n.agentResponds():
	case n.world.peek != nil: // a peek must not change the agent's state
		_, err := inboxOf(n.agent).Reply(&wire, send)
		n.reportError(err)
	default:
		n.reportError(inboxOf(n.agent).Take(&wire, send))
	}
}

func (n *Node) reportError(err error) {
	if err != nil {
		n.world.reportProblem(n.name + ": " + err.Error())
	}
}

// replySender returns the function with which the agent sends a packet-out in response to the given packet-in. received
// is the packet-in's frame as the agent got it. The packet-out belongs to the same probe as the packet-in.
func (n *Node) replySender(in ovs.PacketIn, received []byte) func([]openflow.Action, []byte) error {
	return func(actions []openflow.Action, frame []byte) (err error) {
		out := in.Packet // reuse the packet, because the frame holds only its first fragment
		if !bytes.Equal(frame, received) {
			if out, _, err = packet.Unmarshal(frame); err != nil {
				return err
			}
			out.Trace = in.Packet.Trace
			out.Size = 0
		}
		if isRefusal(out) {
			if out.Inner != nil {
				out.Inner.Trace = out.Trace
			}
			n.world.trace(packet.TraceStep{Node: n.name, Where: "agent", Text: "refused with " + out.String()})
		}
		n.world.packets.Add(func() { n.reportError(n.sw.PacketOut(in.InPort, out, actions...)) })
		return nil
	}
}
