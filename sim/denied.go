package sim

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/internal/sim/netpol"
	"towtank/sim/packet"
)

// noteDenied records that a network policy has denied packet p. It decodes the packet-in wire as a real agent does, and
// does nothing if that is not a denial. It adds a step to the packet trace. If policies are enforced and p belongs to
// the current probe, it also sets the cause in the probe's Result.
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
	// With the userspace datapath, the agent sends a packet ahead of the fragments. Keep that packet's denial as the
	// cause.
	if f := n.world.traffic.cur; f != nil && f.id == p.Trace && (f.result.Denied == nil || !p.Fragmented()) {
		f.result.Cause = CauseDenied
		f.result.Note = drop.String()
		f.result.Denied = &drop
		f.result.report = wire
	}
	n.world.trace(packet.StepOf(n.name, "policy", drop, true))
}
