package sim

import (
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// sendAgain sends the fragments of a new connection through the switch a second time, as the agent does: first a whole
// packet, with which conntrack begins the connection, then the fragments, which now belong to it.
func (n *Node) sendAgain(in ovs.PacketIn) {
	if in.Packet.Proto == packet.ProtoUDP {
		first := in.Packet.Clone()
		first.Size, first.MaxFragment, first.Payload = 0, 0, ""
		if err := n.sw.PacketOut(in.InPort, first, pipeline.BeginConnection()...); err != nil {
			n.world.problem(n.name + ": " + err.Error())
		}
	}
	if err := n.sw.PacketOut(in.InPort, in.Packet, pipeline.SendAgain()...); err != nil {
		n.world.problem(n.name + ": " + err.Error())
	}
}

// packetIn takes a packet that the switch sent to the agent, which answers that the connection is refused. The agent
// does so beside its loop.
func (n *Node) packetIn(in ovs.PacketIn) {
	switch {
	case pipeline.IsAnswer(in.Userdata):
		n.packetIns++
		n.copyAnswer(in)
		return
	case pipeline.IsHeld(in.Userdata):
		n.packetIns++
		n.noteDenied(in)
		n.hold(in)
		return
	case n.recordConnection(in):
		return
	}
	n.packetIns++
	if len(in.Userdata) == 0 || in.Userdata[0] != pipeline.UserdataRefuse {
		n.noteDenied(in)
		return
	}
	if n.agent == nil || n.agent.dead || n.agent.paused {
		return
	}
	if in.Packet.Fragmented() {
		n.world.packets.Add(func() { n.sendAgain(in) })
		return
	}
	out := refuse(in.Packet)
	if out == nil {
		return
	}
	n.refusals++
	out.EthSrc, out.EthDst = packet.MAC(pipeline.VirtualMAC), in.Packet.EthSrc
	n.world.trace(packet.TraceStep{Node: n.name, Where: "agent", Text: "refused with " + out.String()})
	n.world.packets.Add(func() {
		actions := pipeline.RefuseOn(&config.Config{Encryption: n.encryption.running}, in.TunSrc)
		if err := n.sw.PacketOut(in.InPort, out, actions...); err != nil {
			n.world.problem(n.name + ": " + err.Error())
		}
	})
}
