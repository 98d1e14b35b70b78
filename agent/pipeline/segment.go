package pipeline

import (
	of "towtank/datapath/openflow"
)

// Segment is a layer 2 network of secondary Pod interfaces. Its members reach each other by MAC address, as on a
// switch, and are isolated from the Pod network. Two interfaces are on the same segment if they have the same VLAN and
// uplink.
type Segment struct {
	VLAN   uint16   // 0 if untagged
	Uplink uint32   // OpenFlow port of the device that leads to the rest of the segment, or 0
	Ports  []uint32 // OpenFlow ports of the interfaces on this node, sorted
}

// id returns the value that identifies the segment in regSegment.
func (s *Segment) id() uint64 { return uint64(s.Uplink)<<16 | uint64(s.VLAN) }

// toUplink returns the actions that output a frame on the segment's uplink, with its VLAN tag if it has one. It returns
// nil if there is no uplink.
func (s *Segment) toUplink() []of.Action {
	switch {
	case s.Uplink == 0:
		return nil
	case s.VLAN == 0:
		return []of.Action{of.Output(s.Uplink)}
	}
	return []of.Action{of.PushVLAN(), of.VLANVID.Set(uint64(s.VLAN)), of.Output(s.Uplink)}
}

// EnterSegment returns the actions with which the agent sends a frame to the segment s, as one of its interfaces.
func (*Node) EnterSegment(s *Segment) []of.Action {
	return []of.Action{regSegment.Set(s.id()), of.Resubmit(TableSegment)}
}

// multicastBit is the bit that is set in multicast and broadcast MAC addresses.
var multicastBit = of.MAC{0x01}

// Interface adds the flows for a Pod's secondary interface on the layer 2 network s. Every interface also adds the
// flows that the whole network shares, so the shared flows exist as long as any interface does.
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
	multicast := of.EthDst.IsMasked(of.MACValue(multicastBit), of.MACValue(multicastBit))
	flow(l, shared, TableSegment, 190, terms(onSegment, multicast), append(all, s.toUplink()...)...)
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
