package sim

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/internal/netpol"
	"towtank/sim/packet"
)

// noteDenied tells the trace and the sender's Result of a packet that policies have reported. It reads the report as a
// real agent does.
func (n *Node) noteDenied(p *packet.Packet, wire *openflow.PacketIn) {
	d, ok := pipeline.Denied(wire)
	if !ok {
		return
	}
	drop := netpol.Drop{Node: n.name, Direction: netpol.Direction(d.Direction.String()), From: d.From,
		To: netip.AddrPortFrom(d.To, d.Port), Proto: netpol.Protocol(d.Proto)}
	if n.world.opts.NetworkPolicy != config.PolicyEnforce {
		n.world.trace(packet.TraceStep{Node: n.name, Where: "policy", Text: "audit: " + drop.String()})
		return
	}
	// In userspace, fragments follow the packet that the agent has sent ahead, and its denial is the cause.
	if f := n.world.traffic.cur; f != nil && f.id == p.Trace && (f.result.Denied == nil || !p.Fragmented()) {
		f.result.Cause, f.result.Note, f.result.Denied = CauseDenied, drop.String(), &drop
		f.result.report = wire
	}
	n.world.trace(packet.StepOf(n.name, "policy", drop, true))
}
