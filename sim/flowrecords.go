package sim

import (
	"fmt"
	"net/netip"

	"towtank/agent/observe/flowrecord"
	"towtank/datapath/openflow"
	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// toWirePacketIn converts a packet-in to the form in which a real agent receives it. The frame is empty if the packet
// cannot be serialised.
func toWirePacketIn(in ovs.PacketIn) openflow.PacketIn {
	p := *in.Packet
	if p.Fragmented() { // it stands for all its fragments
		p.Frag = 1
	}
	frame, _ := packet.Marshal(&p)
	wire := openflow.PacketIn{Packet: frame, Userdata: in.Userdata}
	number := func(f openflow.Field, v uint32) {
		if v != 0 {
			wire.Metadata = append(wire.Metadata, openflow.FieldMatch{Field: f, Value: openflow.Num(uint64(v))})
		}
	}
	address := func(f, f6 openflow.Field, a netip.Addr) {
		if a.Is6() {
			f = f6
		}
		if a.IsValid() {
			wire.Metadata = append(wire.Metadata, openflow.FieldMatch{Field: f, Value: openflow.AddrValue(a)})
		}
	}
	for i, v := range in.Regs {
		number(openflow.Reg(i), v)
	}
	number(openflow.PktMark, in.PktMark)
	number(openflow.CTTpSrc, uint32(in.CTSrc.Port()))
	number(openflow.CTTpDst, uint32(in.CTDst.Port()))
	address(openflow.CTNwSrc, openflow.CTIPv6Src, in.CTSrc.Addr())
	address(openflow.CTNwDst, openflow.CTIPv6Dst, in.CTDst.Addr())
	address(openflow.TunDst, openflow.TunIPv6Dst, in.TunDst)
	address(openflow.TunSrc, openflow.TunIPv6Src, in.TunSrc)
	return wire
}

// agentResponds reports whether the node has an agent that is running and not paused.
func (n *Node) agentResponds() bool {
	return n.up && n.agent != nil && n.agent.loop != nil && !n.agent.dead && !n.agent.paused
}

// countLosses passes the switch's meter counters to the agent, which uses them to count dropped packet-ins. A real
// agent reads the counters once a second.
func (n *Node) countLosses() {
	if model, ok := n.sw.(*ovs.Switch); ok && n.ovsUp {
		inboxOf(n.agent).CountLosses(model.MeterCounts())
	}
}

// Connections returns the connections that the node's agent has recorded and that match query q. It returns an error if
// the agent is not running or is paused. The call does not affect the simulation, unless q is a watch.
func (n *Node) Connections(q flowrecord.Query) (flowrecord.Page, error) {
	if !n.agentResponds() {
		return flowrecord.Page{}, fmt.Errorf("the agent of %s does not run", n.name)
	}
	n.countLosses()
	return loopOf(n.agent).Connections(q), nil
}
