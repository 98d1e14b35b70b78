package openflow

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// Ethernet types and IP protocols that have a shorthand in a match.
const (
	EthTypeIPv4 uint16 = 0x0800
	EthTypeARP  uint16 = 0x0806
	EthTypeIPv6 uint16 = 0x86dd

	ProtoICMP   uint8 = 1
	ProtoTCP    uint8 = 6
	ProtoUDP    uint8 = 17
	ProtoICMPv6 uint8 = 58
	ProtoSCTP   uint8 = 132
)

// ct_state bits.
const (
	CTNew uint32 = 1 << iota
	CTEst
	CTRel
	CTRpl
	CTInv
	CTTrk
	CTSNAT
	CTDNAT
)

// ip_frag bits.
const (
	FragAny   = 1
	FragLater = 2
)

// FieldMatch is the condition field&Mask == Value. Value has no bits outside Mask.
type FieldMatch struct {
	Field       Field
	Value, Mask Value
}

// Exact reports whether all bits of the field are compared.
func (m FieldMatch) Exact() bool { return m.Mask == Ones(m.Field.Bits()) }

// Term is one condition of a match, created by a function such as Field.Is or Src. If the function's arguments are
// invalid, the Term carries an error. Builder.Build then returns that error.
type Term struct {
	m     FieldMatch
	proto uint32 // if m.Field is FieldNone: Ethernet type<<16 | protocol<<8 | 1 if the protocol is set
	err   error
}

// The protocol shorthands of ovs-ofctl.
var (
	IP    = protoTerm(EthTypeIPv4)
	IPv6  = protoTerm(EthTypeIPv6)
	ARP   = protoTerm(EthTypeARP)
	ICMP  = protoTerm(EthTypeIPv4, ProtoICMP)
	TCP   = protoTerm(EthTypeIPv4, ProtoTCP)
	UDP   = protoTerm(EthTypeIPv4, ProtoUDP)
	SCTP  = protoTerm(EthTypeIPv4, ProtoSCTP)
	ICMP6 = protoTerm(EthTypeIPv6, ProtoICMPv6)
	TCP6  = protoTerm(EthTypeIPv6, ProtoTCP)
	UDP6  = protoTerm(EthTypeIPv6, ProtoUDP)
	SCTP6 = protoTerm(EthTypeIPv6, ProtoSCTP)
)

func protoTerm(eth uint16, proto ...uint8) Term {
	t := Term{proto: uint32(eth) << 16}
	if len(proto) > 0 {
		t.proto |= uint32(proto[0])<<8 | 1
	}
	return t
}

// IPFamily returns the term IPv6 if v6 is true, and IP otherwise.
func IPFamily(v6 bool) Term {
	if v6 {
		return IPv6
	}
	return IP
}

// L4 returns a match condition for the IP protocol proto, over IPv6 if v6 is true and over IPv4 otherwise. The
// condition is printed as a shorthand such as tcp or tcp6 if one exists, and with nw_proto otherwise.
func L4(v6 bool, proto uint8) Term {
	if v6 {
		return protoTerm(EthTypeIPv6, proto)
	}
	return protoTerm(EthTypeIPv4, proto)
}

// Is returns a term that matches if the whole field equals n.
func (f Field) Is(n uint64) Term { return f.IsMasked(Num(n), Ones(f.Bits())) }

// IsMasked returns a match condition that compares the field with the value v, but only in the bits that are set in the
// mask. The value must have no bits outside the mask.
func (f Field) IsMasked(v, mask Value) Term {
	t := Term{m: FieldMatch{f, v, mask}}
	if w := f.Bits(); v.Len() > int(w) || mask.Len() > int(w) {
		t.err = fmt.Errorf("match %s: value or mask does not fit into %d bits", f, w)
	} else if !v.AndNot(mask).IsZero() {
		t.err = fmt.Errorf("match %s: value %s has bits outside the mask %s", f, appendHex(nil, v),
			appendHex(nil, mask))
	}
	return t
}

// IsAddr returns a match condition that compares an address field or a register with the given IP address. The field
// must be as wide as the address.
func (f Field) IsAddr(a netip.Addr) Term {
	if !addrFits(f, a) {
		return Term{err: fmt.Errorf("match %s: address %s is not of the field's width of %d bits", f, a, f.Bits())}
	}
	return f.IsMasked(AddrValue(a), Ones(f.Bits()))
}

// IsPrefix returns a match condition that is true if the address in the field is within the prefix p. The prefix's host
// bits are ignored. A prefix of length 0 matches everything.
func (f Field) IsPrefix(p netip.Prefix) Term {
	if !p.IsValid() || !addrFits(f, p.Addr()) {
		return Term{err: fmt.Errorf("match %s: prefix %s is not of the field's width of %d bits", f, p, f.Bits())}
	}
	w := f.Bits()
	mask := Ones(w).AndNot(Ones(w - uint(p.Bits())))
	return f.IsMasked(AddrValue(p.Addr()).And(mask), mask)
}

// IsMAC returns a term that matches if a 48-bit field equals the Ethernet address m.
func (f Field) IsMAC(m MAC) Term {
	if f.Bits() != 48 {
		return Term{err: fmt.Errorf("match %s: %s is an Ethernet address, the field has %d bits", f, m, f.Bits())}
	}
	return f.IsMasked(MACValue(m), Ones(48))
}

func addrFits(f Field, a netip.Addr) bool {
	return (a.Is4() && f.Bits() == 32) || (a.Is6() && !a.Is4In6() && f.Bits() == 128)
}

// Is returns a term that matches if the bits of the range equal n.
func (r Range) Is(n uint64) Term {
	if err := r.check(); err != nil {
		return Term{err: err}
	}
	if Num(n).Len() > int(r.Bits()) {
		return Term{err: fmt.Errorf("match %s: %#x does not fit into %d bits", r, n, r.Bits())}
	}
	return r.Field.IsMasked(Num(n).Shl(uint(r.Lo)), r.Mask())
}

// InPortIs returns a match condition for packets that arrived on the given OpenFlow port (in_port).
func InPortIs(port uint32) Term {
	v, err := portValue(port)
	if err != nil {
		return Term{err: fmt.Errorf("match in_port: %w", err)}
	}
	return InPort.Is(v)
}

// Src returns a match condition for packets whose source address is within the prefix p. It uses nw_src for IPv4 and
// ipv6_src for IPv6. The flow must also match the Ethernet type.
func Src(p netip.Prefix) Term { return familyField(p.Addr(), IPSrc, IPv6Src).IsPrefix(p) }

// Dst returns a match condition for packets whose destination address is within the prefix p. It uses nw_dst for IPv4
// and ipv6_dst for IPv6. The flow must also match the Ethernet type.
func Dst(p netip.Prefix) Term { return familyField(p.Addr(), IPDst, IPv6Dst).IsPrefix(p) }

// SrcAddr returns a match condition for packets with the given source address. It uses nw_src for IPv4 and ipv6_src for
// IPv6.
func SrcAddr(a netip.Addr) Term { return familyField(a, IPSrc, IPv6Src).IsAddr(a) }

// DstAddr returns a match condition for packets with the given destination address. It uses nw_dst for IPv4 and
// ipv6_dst for IPv6.
func DstAddr(a netip.Addr) Term { return familyField(a, IPDst, IPv6Dst).IsAddr(a) }

func familyField(a netip.Addr, v4, v6 Field) Field {
	if a.Is6() {
		return v6
	}
	return v4
}

// SrcPort returns a match condition for the given source port. The protocol proto must be TCP, UDP or SCTP, and the
// flow must also match that protocol.
func SrcPort(proto uint8, port uint16) Term { return portField(proto, 0).Is(uint64(port)) }

// DstPort returns a match condition for the given destination port. The protocol proto must be TCP, UDP or SCTP, and
// the flow must also match that protocol.
func DstPort(proto uint8, port uint16) Term { return portField(proto, 1).Is(uint64(port)) }

// portField returns a port field of the IP protocol proto: the source port if offset is 0, and the destination port if
// offset is 1. It returns FieldNone unless the protocol is TCP, UDP or SCTP.
func portField(proto uint8, offset Field) Field {
	switch proto {
	case ProtoTCP:
		return TCPSrc + offset
	case ProtoUDP:
		return UDPSrc + offset
	case ProtoSCTP:
		return SCTPSrc + offset
	}
	return FieldNone
}

// DstPortField returns the destination port field of proto, or FieldNone unless proto is TCP, UDP or SCTP.
func DstPortField(proto uint8) Field { return portField(proto, 1) }

// SrcPortField returns the source port field of proto, or FieldNone unless proto is TCP, UDP or SCTP.
func SrcPortField(proto uint8) Field { return portField(proto, 0) }

// CTStateText returns a match condition on ct_state, given as text in ovs-ofctl's notation, such as "+new+trk" or
// "-rpl+trk".
func CTStateText(s string) Term {
	v, m, err := parseFlags(s, ctStateNames[:], 32)
	if err != nil {
		return Term{err: fmt.Errorf("match ct_state: %w", err)}
	}
	return CTState.IsMasked(v, m)
}

// VLANIs matches packets that are tagged with the VLAN ID n.
func VLANIs(n uint16) Term {
	if n > 0xfff {
		return Term{err: fmt.Errorf("match dl_vlan: %d is not in 0 to 4095", n)}
	}
	return VLANTCI.IsMasked(Num(0x1000|uint64(n)), Num(0x1fff))
}

// NoVLAN matches packets without a VLAN tag.
func NoVLAN() Term { return VLANTCI.IsMasked(Num(0), Num(0x1fff)) }

// Match is the set of conditions that a packet must meet to match a flow. It is in canonical form: sorted by field,
// with at most one condition for each field, and without conditions that are always true. A condition on a partial or
// combined field is stored on the underlying fields; for example, VLANVID becomes VLANTCI.
type Match struct{ fields []FieldMatch }

// Fields returns the match's conditions, sorted by field. The caller must not change them.
func (m Match) Fields() []FieldMatch { return m.fields }

// Get returns the condition on the field f. If there is none, the result has a zero Mask.
func (m Match) Get(f Field) FieldMatch {
	for _, t := range m.fields {
		if t.Field == f {
			return t
		}
	}
	return FieldMatch{Field: f}
}

func (m *Match) add(t Term) error {
	switch {
	case t.err != nil:
		return t.err
	case t.m.Field == FieldNone && t.proto != 0:
		if err := m.put(FieldMatch{EthType, Num(uint64(t.proto >> 16)), Ones(16)}); err != nil {
			return err
		}
		if t.proto&1 != 0 {
			return m.put(FieldMatch{IPProto, Num(uint64(t.proto >> 8 & 0xff)), Ones(8)})
		}
		return nil
	case t.m.Field == FieldNone || t.m.Field >= numFields:
		return errors.New("match: no such field")
	case t.m.Field == DPHash:
		return errors.New("match dp_hash: the field can only be moved to another")
	}
	f := t.m
	info := &fields[f.Field]
	if info.noMask && !f.Mask.IsZero() && !f.Exact() {
		return fmt.Errorf("match %s: the field cannot be masked", f.Field)
	}
	if info.format == fmtFrag && f.Mask.Lo > FragAny|FragLater {
		if !f.Exact() {
			return fmt.Errorf("match %s: only bits 0 and 1 are known", f.Field)
		}
		f.Mask = Ones(2)
	}
	base, shift := f.Field.Base()
	switch {
	case shift >= 0 && base != f.Field:
		g := FieldMatch{base, f.Value.Shl(uint(shift)), f.Mask.Shl(uint(shift))}
		if base == VLANTCI { // a match on a part of a tag implies that the tag is present
			g.Value, g.Mask = g.Value.Or(Num(0x1000)), g.Mask.Or(Num(0x1000))
		}
		return m.put(g)
	case shift < 0:
		n := f.Field.Bits() / 32
		for i := range n {
			s := 32 * (n - 1 - i)
			if err := m.put(FieldMatch{base + Field(i), f.Value.Shr(s).And(Ones(32)),
				f.Mask.Shr(s).And(Ones(32))}); err != nil {
				return err
			}
		}
		return nil
	}
	return m.put(f)
}

// put adds the condition f to the match, and merges it with any existing condition on the same field. It returns an
// error if the two contradict each other. The caller must already have resolved partial and combined fields, such as
// VLANVID, to their underlying fields (see Field.Base).
func (m *Match) put(f FieldMatch) error {
	if f.Mask.IsZero() {
		return nil
	}
	if f.Field == VLANTCI && f.Value.Lo&0x1000 == 0 && f.Mask.Lo&0x1000 != 0 && f.Value.IsZero() &&
		f.Mask.Lo != 0x1000 {
		f.Mask = Num(0x1fff) // untagged: in OpenFlow 1.2 and later, OVS compares the other VLAN ID bits too
	}
	i, found := slices.BinarySearchFunc(m.fields, f.Field,
		func(a FieldMatch, b Field) int { return int(a.Field) - int(b) })
	if !found {
		m.fields = slices.Insert(m.fields, i, f)
		return nil
	}
	g := &m.fields[i]
	if both := g.Mask.And(f.Mask); g.Value.And(both) != f.Value.And(both) {
		return fmt.Errorf("match %s: %s/%s and %s/%s contradict each other", f.Field,
			appendHex(nil, g.Value), appendHex(nil, g.Mask), appendHex(nil, f.Value), appendHex(nil, f.Mask))
	}
	g.Value, g.Mask = g.Value.Or(f.Value), g.Mask.Or(f.Mask)
	return nil
}

func (m Match) check() error {
	c := m.context()
	for _, f := range m.fields {
		if p := fields[f.Field].pre; !c.allows(p) {
			return fmt.Errorf("match %s: needs a match on %s as well (OFPBMC_BAD_PREREQ)", fieldText(f), prereqNames[p])
		}
	}
	return nil
}

func fieldText(f FieldMatch) string { return string(f.appendText(nil)) }

// matchContext holds the facts that a flow's match guarantees about a packet. The prerequisites of fields and actions
// are checked against it.
type matchContext struct {
	eth                uint16
	proto              uint8
	icmpType, icmpCode int    // for ICMPv6; -1 means any
	tags               int    // the number of VLAN tags that are known to be present
	ctState            uint32 // the bits that are known to be set
	inCT               bool   // inside ct(exec(…))
	inBucket           bool   // in a group's bucket, which has no match: all prerequisites count as met
}

func (m Match) context() matchContext {
	c := matchContext{icmpType: -1, icmpCode: -1}
	for _, f := range m.fields {
		switch f.Field {
		case EthType:
			c.eth = uint16(f.Value.Lo)
		case IPProto:
			c.proto = uint8(f.Value.Lo)
		case ICMPv6Type:
			c.icmpType = int(f.Value.Lo)
		case ICMPv6Code:
			c.icmpCode = int(f.Value.Lo)
		case VLANTCI:
			c.tags = int(f.Value.Lo >> 12 & 1)
		case CTState:
			c.ctState = uint32(f.Value.Lo)
		}
	}
	return c
}

func (c matchContext) isIP() bool { return c.eth == EthTypeIPv4 || c.eth == EthTypeIPv6 }

// allows reports whether the flow's match guarantees the prerequisite p, for example that the packet is IPv4. In a
// group's bucket, which has no match, every prerequisite counts as met.
func (c matchContext) allows(p prereq) bool {
	if c.inBucket {
		return true
	}
	tracked := c.ctState&CTTrk != 0 && c.ctState&(CTNew|CTEst|CTRel|CTRpl) != 0
	icmp6 := c.eth == EthTypeIPv6 && c.proto == ProtoICMPv6
	switch p {
	case preIPv4:
		return c.eth == EthTypeIPv4
	case preIPv6:
		return c.eth == EthTypeIPv6
	case preIP:
		return c.isIP()
	case preARP:
		return c.eth == EthTypeARP
	case preTCP:
		return c.isIP() && c.proto == ProtoTCP
	case preUDP:
		return c.isIP() && c.proto == ProtoUDP
	case preSCTP:
		return c.isIP() && c.proto == ProtoSCTP
	case preICMP:
		return c.eth == EthTypeIPv4 && c.proto == ProtoICMP
	case preICMPv6:
		return icmp6
	case preND:
		return icmp6 && (c.icmpType == 135 || c.icmpType == 136) && c.icmpCode <= 0
	case preNS:
		return icmp6 && c.icmpType == 135 && c.icmpCode <= 0
	case preNA:
		return icmp6 && c.icmpType == 136 && c.icmpCode <= 0
	case preVLAN:
		return c.tags > 0
	case preCTv4:
		return c.eth == EthTypeIPv4 && tracked
	case preCTv6:
		return c.eth == EthTypeIPv6 && tracked
	case preCT:
		return c.isIP() && tracked
	}
	return true
}
