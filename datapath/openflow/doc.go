// Package openflow represents OpenFlow flows, groups and meters as typed, immutable values, and converts them to and
// from the syntax of ovs-ofctl and the OpenFlow 1.5 wire format. Start reading at NewFlow.
//
// Each object has one canonical text, based on the output of ovs-ofctl dump-flows --no-stats, dump-groups or
// dump-meters. Two objects are equal if their texts are equal.
//
//	f, err := openflow.NewFlow(11, 200, cookie).
//		Match(openflow.TCP, openflow.IPDst.IsAddr(vip), openflow.TCPDst.Is(80), epState.Is(1)).
//		Actions(epState.Set(2), openflow.Reg(7).Set(5), openflow.ToGroup(5)).
//		Build()
//
// A match consists of terms. These are the shorthands IP, IPv6, ARP, ICMP, TCP, UDP, SCTP, ICMP6, TCP6, UDP6 and SCTP6
// (or IPFamily and L4); Field.Is, IsMasked, IsAddr, IsPrefix and IsMAC; Range.Is for some bits of a field, such as
// Reg(4).Range(16, 18); and InPortIs, Src, Dst, SrcAddr, DstAddr, SrcPort, DstPort, CTStateText, VLANIs and NoVLAN.
// Several terms on one register are merged.
//
// The actions are Output, OutputInPort, OutputReg, Normal, Controller{…}, ToGroup, Resubmit, Goto, ToMeter, Field.Set,
// SetAddr, SetMAC, SetMasked, Range.Set, Range.SetValue, Move, CT{…} (with SNAT, DNAT, FreePort, StoredNAT, ToTable),
// CTClear, Learn{…} (with LearnMatch, LearnMatchFrom, LearnMatchValue, LearnLoad, LearnLoadFrom), Conjunction{…},
// DecTTL, PushVLAN and PopVLAN. A flow without actions drops the packet.
//
// Build, NewGroup and NewMeter reject objects that OVS would reject regardless of the switch's other contents. Examples
// are a missing prerequisite, a conntrack field that is set outside ct(exec), a meter that is not the first action, and
// a goto_table to an earlier table. ParseFlow, ParseGroup and ParseMeter accept the syntax of ovs-ofctl and return the
// canonical object.
package openflow
