package sim

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/sim/netpol"
	"towtank/sim/packet"
)

// noteDenied checks whether packetIn reports that a network policy has denied packet p. If so, it adds a step to the
// packet trace. If policies are enforced and p belongs to the probe that is being sent, it also records the denial as
// the cause in the probe's Result.
func (n *Node) noteDenied(p *packet.Packet, packetIn *openflow.PacketIn) {
	d, ok := pipeline.Denied(packetIn)
	if !ok {
		return
	}
	drop := netpol.Drop{Node: n.name, Direction: netpol.Direction(d.Direction.String()), From: d.From,
		To: netip.AddrPortFrom(d.To, d.Port), Proto: netpol.Protocol(d.Proto)}
	if n.world.opts.NetworkPolicy != config.PolicyEnforce {
		n.world.trace(packet.TraceStep{Node: n.name, Where: "policy", Text: "audit: " + drop.String()})
		return
	}
	// With the userspace datapath, the agent sends a packet ahead of the fragments. Keep that packet's denial as the
	// cause.
	if f := n.world.traffic.cur; f != nil && f.id == p.Trace && (f.result.Denied == nil || !p.Fragmented()) {
		f.result.Cause = CauseDenied
		f.result.Note = drop.String()
		f.result.Denied = &drop
		f.result.report = packetIn
	}
	n.world.trace(packet.StepOf(n.name, "policy", drop, true))
}
