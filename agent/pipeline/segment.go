package pipeline

import (
	of "towtank/datapath/openflow"
)

// Segment is what secondary interfaces of Pods are on: they reach each other by their MAC addresses, as on a switch,
// and nobody else. Two interfaces are on one segment if they have the same VLAN and uplink.
type Segment struct {
	VLAN   uint16   // 0: none
	Uplink uint32   // port of the device that leads to the rest of the segment, 0 if there is none
	Ports  []uint32 // of the interfaces on this node, sorted
}

// id tells segments apart in a register.
func (s *Segment) id() uint64 { return uint64(s.Uplink)<<16 | uint64(s.VLAN) }

// toUplink returns the actions that send a frame to the rest of the segment, none if there is no uplink.
func (s *Segment) toUplink() []of.Action {
	switch {
	case s.Uplink == 0:
		return nil
	case s.VLAN == 0:
		return []of.Action{of.Output(s.Uplink)}
	}
	return []of.Action{of.PushVLAN(), of.VLANVID.Set(uint64(s.VLAN)), of.Output(s.Uplink)}
}

// multicastBit is set in the addresses of more than one receiver.
var multicastBit = of.MAC{0x01}

// Interface adds the flows of a secondary interface of a Pod. Those that all interfaces of a segment need, each of them
// adds.
func (n *Node) Interface(l *List, unit string, ofport uint32, mac of.MAC, s *Segment) {
	own := Cookie(CookieSandbox, unit)
	shared := Cookie(CookieHost, "host")
	onSegment := regSegment.Is(s.id())
	flow(l, own, TableRoot, 220, terms(of.InPortIs(ofport), of.EthSrc.IsMAC(mac), of.NoVLAN()),
		regSegment.Set(s.id()), of.Goto(TableSegment))
	flow(l, own, TableSegment, 200, terms(onSegment, of.EthDst.IsMAC(mac)), of.Output(ofport))

	var all []of.Action
	for _, p := range s.Ports {
		all = append(all, of.Output(p))
	}
	group := of.MACValue(multicastBit)
	flow(l, shared, TableSegment, 190, terms(onSegment, of.EthDst.IsMasked(group, group)), append(all, s.toUplink()...)...)
	if s.Uplink == 0 {
		return
	}
	flow(l, shared, TableSegment, 180, terms(onSegment), s.toUplink()...)
	from := of.NoVLAN()
	untag := []of.Action(nil)
	if s.VLAN != 0 {
		from, untag = of.VLANIs(s.VLAN), []of.Action{of.PopVLAN()}
	}
	flow(l, shared, TableRoot, 220, terms(of.InPortIs(s.Uplink), from),
		append(untag, regSegment.Set(s.id()), of.Goto(TableSegment))...)
}
