package openflow

import (
	"fmt"
	"net/netip"
)

// Version is the version byte of OpenFlow 1.5.
const Version = 6

// Type is the type of a message (OpenFlow 1.5, 7.1.1).
type Type uint8

// The OpenFlow message types that this package knows.
const (
	TypeHello            Type = 0
	TypeError            Type = 1
	TypeEchoRequest      Type = 2
	TypeEchoReply        Type = 3
	TypeExperimenter     Type = 4
	TypeFeaturesRequest  Type = 5
	TypeFeaturesReply    Type = 6
	TypeSetConfig        Type = 9
	TypePacketIn         Type = 10
	TypeFlowRemoved      Type = 11
	TypePortStatus       Type = 12
	TypePacketOut        Type = 13
	TypeFlowMod          Type = 14
	TypeGroupMod         Type = 15
	TypeMultipartRequest Type = 18
	TypeMultipartReply   Type = 19
	TypeBarrierRequest   Type = 20
	TypeBarrierReply     Type = 21
	TypeMeterMod         Type = 29
	TypeBundleControl    Type = 33
	TypeBundleAdd        Type = 34
)

// Multipart types (OpenFlow 1.5, 7.3.5).
const (
	multipartFlow        = 1
	multipartGroupDesc   = 7
	multipartMeterStats  = 9
	multipartMeterConfig = 10
	multipartPortDesc    = 13
)

// Subtypes of Nicira's experimenter messages.
const (
	nxtSetPacketInFormat = 16
	nxtPacketIn2         = 30
	nxtCTFlush           = 32
)

// Command is the operation of a flow_mod, group_mod or meter_mod message.
type Command uint16

// These constants are the commands for a flow, group or meter. For a flow, Put adds the flow, or replaces an existing
// flow with the same table, priority and match. For a group or meter, use Put to add it, and Change to modify it if it
// already exists.
const (
	Put Command = iota
	Change
	Delete
)

// PutOrChange adds a group, or modifies it if it exists. It is an OVS extension.
const PutOrChange Command = 0x8000

// BundleStep is the type of a bundle control message: a request to open, close, commit or discard, or the reply.
type BundleStep uint16

// The steps of a bundle, and the replies to them (OpenFlow 1.5, 7.3.9).
const (
	BundleOpen    BundleStep = 0
	BundleOpened  BundleStep = 1
	BundleClose   BundleStep = 2
	BundleClosed  BundleStep = 3
	BundleCommit  BundleStep = 4
	BundleDone    BundleStep = 5
	BundleDiscard BundleStep = 6
	BundleGone    BundleStep = 7
)

// bundleFlags is OFPBF_ATOMIC | OFPBF_ORDERED, which all our bundles use.
const bundleFlags = 3

const (
	headerLen = 8
	anyPort   = 0xffffffff
	anyGroup  = 0xffffffff
	allTables = 255
	noBuffer  = 0xffffffff
	allGroups = 0xfffffffc
	anyMeter  = 0xffffffff
)

// The Append functions append one message to b and return the extended slice. They fail only if the message would be
// longer than MaxMessage, and then return b with its original length.

// appendHeader appends an OpenFlow header with length 0. The caller sets the length when the message is complete.
func appendHeader(b []byte, t Type, xid uint32) []byte {
	return be.AppendUint32(append(b, Version, byte(t), 0, 0), xid)
}

// finish sets the length field of the message that begins at b[start]. If the message is longer than MaxMessage, it
// returns b[:start] and an error.
func finish(b []byte, start int) ([]byte, error) {
	n := len(b) - start
	if n > MaxMessage {
		return b[:start], fmt.Errorf("the message would have %d bytes, OpenFlow allows %d", n, MaxMessage)
	}
	be.PutUint16(b[start+2:], uint16(n))
	return b, nil
}

// finishShort sets the length field of the message that begins at b[start]. Use it for messages that cannot exceed
// MaxMessage.
func finishShort(b []byte, start int) []byte {
	be.PutUint16(b[start+2:], uint16(len(b)-start))
	return b
}

// AppendHello appends a hello message to b. The message offers only OpenFlow 1.5.
func AppendHello(b []byte, xid uint32) []byte {
	start := len(b)
	return finishShort(append(appendHeader(b, TypeHello, xid), 0, 1, 0, 8, 0, 0, 0, 1<<Version), start)
}

// AppendEchoReply appends an echo reply to b. The parameter data is the payload of the echo request, which the reply
// sends back.
func AppendEchoReply(b []byte, xid uint32, data []byte) []byte {
	start := len(b)
	data = data[:min(len(data), MaxMessage-headerLen)]
	return finishShort(append(appendHeader(b, TypeEchoReply, xid), data...), start)
}

// AppendEchoRequest appends an echo request without data.
func AppendEchoRequest(b []byte, xid uint32) []byte {
	return finishShort(appendHeader(b, TypeEchoRequest, xid), len(b))
}

// AppendFeaturesRequest appends a request for the switch's features.
func AppendFeaturesRequest(b []byte, xid uint32) []byte {
	return finishShort(appendHeader(b, TypeFeaturesRequest, xid), len(b))
}

// AppendBarrierRequest appends a barrier request. The switch replies after it has processed all earlier messages.
func AppendBarrierRequest(b []byte, xid uint32) []byte {
	return finishShort(appendHeader(b, TypeBarrierRequest, xid), len(b))
}

// AppendSetConfig appends a set_config message to b. The message sets missSendLen: how many bytes of a packet the
// switch includes in a packet-in. OVS sends no packet-ins until that number is greater than 0.
func AppendSetConfig(b []byte, xid uint32, missSendLen uint16) []byte {
	start := len(b)
	return finishShort(be.AppendUint16(append(appendHeader(b, TypeSetConfig, xid), 0, 0), missSendLen), start)
}

func appendExperimenterHeader(b []byte, xid, subtype uint32) []byte {
	return be.AppendUint32(be.AppendUint32(appendHeader(b, TypeExperimenter, xid), vendorNicira), subtype)
}

// AppendSetPacketInFormat appends a message that asks the switch to send packet-ins in the format NXT_PACKET_IN2. That
// format includes userdata and connection tracking fields.
func AppendSetPacketInFormat(b []byte, xid uint32) []byte {
	start := len(b)
	return finishShort(be.AppendUint32(appendExperimenterHeader(b, xid, nxtSetPacketInFormat), 2), start)
}

// AppendFlowMod appends a flow_mod message that adds, changes or deletes the flow f, depending on the command c. Change
// and Delete are strict: they affect only the flow with the same table, priority and match.
func AppendFlowMod(b []byte, xid uint32, c Command, f *Flow) ([]byte, error) {
	start := len(b)
	return finish(appendFlowMod(b, xid, c, f), start)
}

func appendFlowMod(b []byte, xid uint32, c Command, f *Flow) []byte {
	const modifyStrict, deleteStrict = 2, 4
	b = appendHeader(b, TypeFlowMod, xid)
	cookie := f.cookie
	command := byte(0)
	switch c {
	case Change:
		command = modifyStrict
	case Delete:
		cookie = 0
		command = deleteStrict
	}
	start := len(b) - headerLen
	b = be.AppendUint64(be.AppendUint64(b, cookie), 0)
	b = append(b, f.table, command)
	for _, n := range [...]uint16{f.idleTimeout, f.hardTimeout, f.priority} {
		b = be.AppendUint16(b, n)
	}
	for _, n := range [...]uint32{noBuffer, anyPort, anyGroup} {
		b = be.AppendUint32(b, n)
	}
	b = f.match.appendWire(append(b, 0, 0, 0, 0))
	if c != Delete {
		b = appendInstructions(b, f.actions)
	}
	return putLength(b, start)
}

// putLength sets the length field of the message that begins at b[start]. The message may be nested in a bundle_add.
// putLength does not check the length against MaxMessage; the caller does that by calling finish.
func putLength(b []byte, start int) []byte {
	be.PutUint16(b[start+2:], uint16(len(b)-start))
	return b
}

func appendInstructions(b []byte, actions []Action) []byte {
	last := len(actions)
	var next Action
	if last > 0 {
		if g, ok := actions[last-1].(GotoAction); ok {
			last--
			next = g
		}
	}
	if last > 0 {
		at := len(b)
		b = append(b, 0, 4, 0, 0, 0, 0, 0, 0)
		for _, a := range actions[:last] {
			b = a.appendWire(b)
		}
		be.PutUint16(b[at+2:], uint16(len(b)-at))
	}
	if next != nil {
		b = next.appendWire(b)
	}
	return b
}

// AppendGroupMod appends a group_mod message that adds, changes or deletes the group g, depending on the command c.
func AppendGroupMod(b []byte, xid uint32, c Command, g *Group) ([]byte, error) {
	start := len(b)
	return finish(appendGroupMod(b, xid, c, g), start)
}

func appendGroupMod(b []byte, xid uint32, c Command, g *Group) []byte {
	const allBuckets = 0xffffffff
	start := len(b)
	b = be.AppendUint16(appendHeader(b, TypeGroupMod, xid), uint16(c))
	t := g.spec.Type
	if c == Delete {
		t = GroupAll
	}
	b = be.AppendUint32(append(b, byte(t), 0), g.spec.ID)
	at := len(b)
	b = be.AppendUint32(append(b, 0, 0, 0, 0), allBuckets)
	if c == Delete {
		return putLength(b, start)
	}
	first := len(b)
	for i := range g.spec.Buckets {
		b = g.spec.Buckets[i].appendWire(b, t)
	}
	be.PutUint16(b[at:], uint16(len(b)-first))
	if g.spec.SelectionMethod != "" {
		b = appendSelection(b, &g.spec)
	}
	return putLength(b, start)
}

func (k *Bucket) appendWire(b []byte, t GroupType) []byte {
	at := len(b)
	b = be.AppendUint32(append(b, 0, 0, 0, 0), k.ID)
	for _, a := range k.Actions {
		b = a.appendWire(b)
	}
	be.PutUint16(b[at+2:], uint16(len(b)-at-8))
	if t == GroupSelect {
		b = append(be.AppendUint16(append(b, 0, 0, 0, 8), k.Weight), 0, 0)
	}
	be.PutUint16(b[at:], uint16(len(b)-at))
	return b
}

// appendSelection appends the experimenter property of a group_mod that holds the group's selection_method and hash
// fields.
func appendSelection(b []byte, s *GroupSpec) []byte {
	const nameLen = 16
	at := len(b)
	b = be.AppendUint32(append(b, 0xff, 0xff, 0, 0), vendorNTR)
	b = append(b, 0, 0, 0, 1, 0, 0, 0, 0)
	b = append(b, s.SelectionMethod...)
	b = append(b, make([]byte, nameLen-len(s.SelectionMethod)+8)...)
	for _, f := range s.HashFields {
		h := wireHeaders[f]
		b = appendWireValue(be.AppendUint32(b, h), Ones(8*uint(h&0xff)), int(h&0xff))
	}
	be.PutUint16(b[at+2:], uint16(len(b)-at))
	return padTo8(b, at)
}

// Bits of a meter's flags.
const (
	meterKbps  = 1
	meterPktps = 2
	meterBurst = 4
)

// AppendMeterMod appends a meter_mod message that adds, changes or deletes the meter m, depending on the command c.
func AppendMeterMod(b []byte, xid uint32, c Command, m *Meter) []byte {
	start := len(b)
	flags := uint16(meterKbps)
	if m.PktPS {
		flags = meterPktps
	}
	if m.Burst {
		flags |= meterBurst
	}
	if c == Delete {
		flags = 0
	}
	b = be.AppendUint16(be.AppendUint16(appendHeader(b, TypeMeterMod, xid), uint16(c)), flags)
	b = be.AppendUint32(b, m.ID)
	if c != Delete {
		b = be.AppendUint32(append(b, 0, 1, 0, 16), m.Rate)
		b = append(be.AppendUint32(b, m.BurstSize), 0, 0, 0, 0)
	}
	return finishShort(b, start)
}

// AppendBundleControl appends a bundle control message, such as open or commit, for an atomic and ordered bundle.
func AppendBundleControl(b []byte, xid, bundle uint32, s BundleStep) []byte {
	start := len(b)
	b = be.AppendUint16(be.AppendUint32(appendHeader(b, TypeBundleControl, xid), bundle), uint16(s))
	return finishShort(append(b, 0, bundleFlags), start)
}

func appendBundleAddHeader(b []byte, xid, bundle uint32) []byte {
	b = be.AppendUint32(appendHeader(b, TypeBundleAdd, xid), bundle)
	return append(b, 0, 0, 0, bundleFlags)
}

// AppendBundleFlow appends a bundle_add message that wraps the flow_mod for f. Both messages have the same xid.
func AppendBundleFlow(b []byte, xid, bundle uint32, c Command, f *Flow) ([]byte, error) {
	start := len(b)
	return finish(appendFlowMod(appendBundleAddHeader(b, xid, bundle), xid, c, f), start)
}

// AppendBundleGroup appends a bundle_add message that wraps the group_mod for g.
func AppendBundleGroup(b []byte, xid, bundle uint32, c Command, g *Group) ([]byte, error) {
	start := len(b)
	return finish(appendGroupMod(appendBundleAddHeader(b, xid, bundle), xid, c, g), start)
}

func appendMultipartHeader(b []byte, xid uint32, t uint16) []byte {
	return append(be.AppendUint16(appendHeader(b, TypeMultipartRequest, xid), t), 0, 0, 0, 0, 0, 0)
}

// AppendFlowDumpRequest appends a request to dump all flows.
func AppendFlowDumpRequest(b []byte, xid uint32) []byte { return AppendCookieDumpRequest(b, xid, 0, 0) }

// AppendCookieDumpRequest appends a request to dump the flows with the given cookie. The switch compares only the
// cookie bits that are set in the mask.
func AppendCookieDumpRequest(b []byte, xid uint32, cookie, mask uint64) []byte {
	start := len(b)
	b = append(appendMultipartHeader(b, xid, multipartFlow), allTables, 0, 0, 0)
	b = be.AppendUint32(be.AppendUint32(b, anyPort), anyGroup)
	b = be.AppendUint64(be.AppendUint64(append(b, 0, 0, 0, 0), cookie), mask)
	return finishShort(Match{}.appendWire(b), start)
}

// AppendGroupDescRequest appends a request to dump all groups.
func AppendGroupDescRequest(b []byte, xid uint32) []byte {
	return AppendOneGroupRequest(b, xid, allGroups)
}

// AppendOneGroupRequest appends a request to dump the group with the given id. The reply is empty if the group does not
// exist.
func AppendOneGroupRequest(b []byte, xid, id uint32) []byte {
	start := len(b)
	b = appendMultipartHeader(b, xid, multipartGroupDesc)
	return finishShort(append(be.AppendUint32(b, id), 0, 0, 0, 0), start)
}

// AppendMeterStatsRequest appends a request for the counters of all meters.
func AppendMeterStatsRequest(b []byte, xid uint32) []byte {
	start := len(b)
	b = appendMultipartHeader(b, xid, multipartMeterStats)
	return finishShort(append(be.AppendUint32(b, anyMeter), 0, 0, 0, 0), start)
}

// AppendMeterConfigRequest appends a request to dump all meters.
func AppendMeterConfigRequest(b []byte, xid uint32) []byte {
	start := len(b)
	b = appendMultipartHeader(b, xid, multipartMeterConfig)
	return finishShort(append(be.AppendUint32(b, anyMeter), 0, 0, 0, 0), start)
}

// AppendPortDescRequest appends a request to dump all ports.
func AppendPortDescRequest(b []byte, xid uint32) []byte {
	start := len(b)
	b = appendMultipartHeader(b, xid, multipartPortDesc)
	return finishShort(append(be.AppendUint32(b, anyPort), 0, 0, 0, 0), start)
}

// AppendPacketOut appends a packet_out message. The switch applies the given actions to the packet, as if the packet
// had arrived on the port inPort.
func AppendPacketOut(b []byte, xid, inPort uint32, actions []Action, packet []byte) ([]byte, error) {
	start := len(b)
	b = be.AppendUint32(appendHeader(b, TypePacketOut, xid), noBuffer)
	at := len(b)
	b = append(b, 0, 0, 0, 0)
	b = append(be.AppendUint32(append(b, 0, 1, 0, 12), oxmInPort), 0, 0, 0, 0, 0, 0, 0, 0)
	be.PutUint32(b[at+12:], inPort)
	first := len(b)
	for _, a := range actions {
		b = a.appendWire(b)
	}
	be.PutUint16(b[at:], uint16(len(b)-first))
	return finish(append(b, packet...), start)
}

// CTTuple selects conntrack entries by their source and destination in one direction. A zero address or port is a
// wildcard.
type CTTuple struct {
	Src, Dst netip.AddrPort
}

// AppendCTFlush appends an NXT_CT_FLUSH message, which deletes conntrack entries of the given zone and IP protocol. An
// entry is deleted if its original direction matches the tuple orig, and its reply direction matches the tuple reply.
func AppendCTFlush(b []byte, xid uint32, zone uint16, proto uint8, orig, reply CTTuple) []byte {
	const propOrig, propReply, propZone = 0, 1, 2
	start := len(b)
	b = append(appendExperimenterHeader(b, xid, nxtCTFlush), proto, 0, 0, 0, 0, 0, 0, 0)
	b = orig.appendWire(b, propOrig)
	b = reply.appendWire(b, propReply)
	b = append(be.AppendUint16(append(b, 0, propZone, 0, 8), zone), 0, 0)
	return finishShort(b, start)
}

func (t CTTuple) appendWire(b []byte, kind byte) []byte {
	const src, dst, srcPort, dstPort = 0, 1, 2, 3
	if t == (CTTuple{}) {
		return b
	}
	at := len(b)
	b = append(b, 0, kind, 0, 0, 0, 0, 0, 0)
	for i, a := range [...]netip.Addr{t.Src.Addr(), t.Dst.Addr()} {
		if a.IsValid() {
			a16 := a.As16() // IPv4 as ::ffff:a.b.c.d
			b = append(append(b, 0, byte(src+i*(dst-src)), 0, 20), a16[:]...)
			b = append(b, 0, 0, 0, 0)
		}
	}
	for i, p := range [...]uint16{t.Src.Port(), t.Dst.Port()} {
		if p != 0 {
			b = append(be.AppendUint16(append(b, 0, byte(srcPort+i*(dstPort-srcPort)), 0, 8), p), 0, 0)
		}
	}
	be.PutUint16(b[at+2:], uint16(len(b)-at))
	return b
}
