package ovs

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/sim/netfilter"
	"towtank/sim/packet"
)

// This file follows the connection tracking of the OVS userspace datapath (lib/conntrack.c). kernelct.go describes how
// the kernel datapath differs.
//
//   - Only ct(commit) stores a connection. Until then, each of its packets is +new.
//   - A connection is found by its original tuple or its reply tuple. With NAT, the reply tuple is not simply the
//     original tuple reversed.
//   - TCP without an entry: a SYN is +new, and so is a packet from the middle of a connection (ACK, FIN+ACK, RST).
//     SYN+ACK and invalid flags (none, SYN+FIN, FIN without ACK) are +inv. Sequence numbers are not checked.
//   - ICMP without an entry: a request is +new, while replies and neighbour discovery are +inv. An ICMP error is +rel
//     if the embedded packet belongs to a connection, and otherwise +inv.
//   - Packets of UDP and other protocols are +new until a reply is seen. A retransmitted SYN is also +new.
//   - The snat and dnat bits of ct_state show which end of the current packet was translated: if the first packets of a
//     connection have +snat, the replies have +dnat.
//   - ct_mark and ct_label are 0 for a packet without an entry.

// tuple identifies one direction of a connection in a conntrack zone.
type tuple struct {
	src, dst netip.AddrPort // for ICMP, the port of src is the identifier, and the port of dst is 0
	icmp     uint16         // type<<8; the code is not tracked
	zone     uint16
	proto    uint8
}

// reversed returns the tuple of a packet that travels in the opposite direction.
func (t tuple) reversed() tuple {
	r := t
	if t.proto == packet.ProtoICMP || t.proto == packet.ProtoICMPv6 {
		r.src = netip.AddrPortFrom(t.dst.Addr(), t.src.Port())
		r.dst = netip.AddrPortFrom(t.src.Addr(), t.dst.Port())
		r.icmp = uint16(pairedICMPType(uint8(t.icmp>>8))) << 8
		return r
	}
	r.src, r.dst = t.dst, t.src
	return r
}

// pairedICMPType returns the reply type for the ICMP request type n, or the request type for the reply type n.
func pairedICMPType(n uint8) uint8 {
	switch n {
	case packet.ICMPEchoRequest:
		return packet.ICMPEchoReply
	case packet.ICMPEchoReply:
		return packet.ICMPEchoRequest
	case packet.ICMPv6EchoRequest, icmpTimestamp, icmpInformation, icmpAddressMask:
		return n + 1
	}
	return n - 1
}

func (t tuple) String() string {
	return fmt.Sprintf("%s %s -> %s", packet.ProtoName(t.proto), t.src, t.dst)
}

// conn is a committed conntrack entry. The field orig is the tuple of the connection's first packet, before NAT. The
// field reply is the tuple of reply packets as they arrive, before NAT is reversed.
type conn struct {
	orig, reply tuple
	snat, dnat  bool
	mark        uint32
	label       openflow.Value
	state       connState       // userspace datapath only
	linux       netfilter.State // kernel datapath only
	created     int64           // Unix nanoseconds; kernel datapath only
	expires     int64
	removed     bool
	seq         uint64
	// the older connection with the same reply tuple, which gets the tuple back when this entry is removed
	shadowed connRef
}

// connRef refers to one direction of a connection: the original direction, or the reply direction if reply is set.
type connRef struct {
	c     *conn
	reply bool
}

type conntrack struct {
	byTuple map[tuple]connRef
	seq     uint64
}

func newConntrack() *conntrack { return &conntrack{byTuple: map[tuple]connRef{}} }

func (c *conntrack) add(x *conn) {
	c.seq++
	x.seq = c.seq
	c.byTuple[x.orig] = connRef{x, false}
	if x.reply != x.orig { // as in OVS, replies go to the newest connection with this reply tuple
		x.shadowed = c.byTuple[x.reply]
		c.byTuple[x.reply] = connRef{x, true}
	}
}

func (c *conntrack) remove(x *conn) {
	if x.removed {
		return
	}
	x.removed = true
	if ref := c.byTuple[x.orig]; ref.c == x && !ref.reply {
		delete(c.byTuple, x.orig)
	}
	if c.byTuple[x.reply] != (connRef{x, true}) {
		return
	}
	older := x.shadowed
	for older.c != nil && older.c.removed {
		older = older.c.shadowed
	}
	if older.c != nil {
		c.byTuple[x.reply] = older
	} else {
		delete(c.byTuple, x.reply)
	}
}

// all returns the connections, the oldest first.
func (c *conntrack) all() []*conn {
	var list []*conn
	seen := map[*conn]bool{}
	//determinism:ignore each connection comes once, and they are sorted below
	for _, ref := range c.byTuple {
		// A reply tuple maps only to its newest connection. Follow the chain to the older connections.
		for x := ref.c; x != nil; x = x.shadowed.c {
			if !x.removed && !seen[x] {
				seen[x] = true
				list = append(list, x)
			}
		}
	}
	slices.SortFunc(list, func(a, b *conn) int { return int(a.seq) - int(b.seq) })
	return list
}

// ctMeta is the conntrack metadata that the last ct action attached to a packet.
type ctMeta struct {
	conn  *conn
	reply bool
	zone  uint16
	// state is the packet's ct_state after recirculation. A ct action in another zone clears the NAT bits.
	state uint32
	orig  tuple
	// tupleAfter is the packet's tuple after the ct action. The next ct action in this zone reuses conn if the tuple is
	// unchanged. It is zero if conn must not be reused, as after a ct action with nat in userspace.
	tupleAfter tuple
}

func (r *packetRun) clearCT() {
	r.ct = ctMeta{}
	r.k[wCT] = 0
	r.k[wCTLabel] = 0
	r.k[wCTLabel+1] = 0
	r.k.setNum(openflow.CTZone, 0)
	for w := wCTIPv4; w < keyWords; w++ {
		r.k[w] = 0
	}
}

// executeCT runs a ct action, which belongs to rule rl in table t. If the action names a table, a tracked copy of the
// packet is recirculated to that table.
func (r *packetRun) executeCT(a openflow.CT, rl *rule, t uint8) {
	zone := a.Zone
	if a.ZoneFrom.Field != openflow.FieldNone {
		zone = uint16(r.k.get(a.ZoneFrom).Lo)
	}
	table, recirc := a.Table.Table()
	if r.outcome.metered {
		return
	}
	if !recirc { // the packet is tracked and translated, but later flows see it as untracked
		r.aborted = !r.trackInZone(a, zone, rl, t)
		carried := r.ct
		r.clearCT()
		r.ct = carried
		return
	}
	r.endPass()
	sub := *r
	sub.recircs++
	sub.depth = 0
	sub.resubmits = 0
	sub.groupDepth = 0
	// Conntrack processes the packet even if the recirculation limit then drops it.
	if sub.trackInZone(a, zone, rl, t) && r.checkRecircLimit(t, rl) && sub.checkFlowCache() {
		sub.lookup(table)
		sub.endPass()
	}
	// A meter after the ct action drops only the recirculated copy.
	r.outcome.metered = false
	r.s.muteTrace = false
}

// trackInZone looks up the packet's connection in the given conntrack zone. It commits the connection and applies NAT
// if the ct action requests that. It then sets the ct_* fields that flows can match. It returns false if the packet is
// dropped, which happens only on the kernel datapath.
func (r *packetRun) trackInZone(a openflow.CT, zone uint16, rl *rule, t uint8) bool {
	s := r.s
	before := ""
	if s.tracer != nil {
		before = r.packet().String()
	}
	meta := ctMeta{zone: zone}
	if r.ct.zone == zone {
		meta.state = r.ct.state & (openflow.CTSNAT | openflow.CTDNAT)
	}
	if !s.usesKernel() {
		r.trackInUserspace(&meta, a, zone)
	} else if !r.trackInKernel(&meta, a, zone) {
		if s.conntrackFull() {
			r.drop(s.tableName(t), cookieOf(rl), "%s", packet.ConntrackFull{})
		} else {
			r.drop(s.tableName(t), cookieOf(rl), "ct commit zone %d: another connection has the reply tuple", zone)
		}
		return false
	}
	meta.tupleAfter = tuple{}
	if meta.conn != nil && (a.NAT == nil || s.usesKernel()) {
		meta.tupleAfter, _, _ = r.tuple(zone)
	}
	setMark, setLabel := r.evalCTExec(a.Exec)
	if c := meta.conn; c != nil && !c.removed {
		c.mark = c.mark&^uint32(setMark.Mask.Lo) | uint32(setMark.Value.Lo&setMark.Mask.Lo)
		c.label = c.label.AndNot(setLabel.Mask).Or(setLabel.Value.And(setLabel.Mask))
	}
	if s.tracer != nil && meta.conn != r.ct.conn {
		s.traceOldConnection(meta.conn, zone)
	}
	meta.state |= openflow.CTTrk
	r.ct = meta
	r.exposeCT(setMark, setLabel)
	if s.usesKernel() {
		r.k[wIP] &^= 0xff << 16 // clear ip_frag: the kernel has reassembled the fragments
	}
	if s.tracer != nil {
		verb := "ct"
		if a.Commit {
			verb = "ct commit"
		}
		text := fmt.Sprintf("%s zone %d: ct_state=%s", verb, zone, stateText(meta.state))
		if mark := r.k.num(openflow.CTMark); mark != 0 {
			text += fmt.Sprintf(" ct_mark=%#x", mark)
		}
		if after := r.packet().String(); after != before {
			text += fmt.Sprintf(", nat %s => %s", before, after)
			s.traceEvent(s.tableName(t), packet.Translated(text), cookieOf(rl), false)
		} else {
			s.traceText(s.tableName(t), text, cookieOf(rl), false)
		}
	}
	return true
}

// stateText formats ct_state bits as in a flow match, for example "+est+trk".
func stateText(state uint32) string {
	bits := openflow.Num(uint64(state))
	match := openflow.FieldMatch{Field: openflow.CTState, Value: bits, Mask: bits}
	return strings.TrimPrefix(match.String(), "ct_state=")
}

// trackInUserspace looks up the packet's connection on the userspace datapath. If there is none, it may create one; see
// handleNew. It applies NAT if the action requests NAT, and stores the packet's conntrack metadata in meta.
func (r *packetRun) trackInUserspace(meta *ctMeta, a openflow.CT, zone uint16) {
	s := r.s
	now := s.now()
	tp, related, ok := r.tuple(zone)
	if c := r.ct.conn; c != nil && !c.removed && r.ct.zone == zone && r.ct.tupleAfter == tp && !a.Force {
		// The packet has passed through this zone and its tuple is unchanged, so it keeps its connection. OVS skips the
		// lookup, and neither creates nor updates an entry (process_one_fast).
		*meta = r.ct
		if a.NAT != nil {
			r.translate(meta, related)
		}
		return
	}
	meta.orig = tp
	if !ok {
		meta.state = openflow.CTInv
		return
	}
	ref, found := s.ct.byTuple[tp]
	if meta.state != 0 {
		// An earlier ct action in this zone has translated the packet. OVS then looks up the reversed tuple
		// (initial_conn_lookup).
		ref, found = s.ct.byTuple[tp.reversed()]
		ref.reply = !ref.reply
		if !found && a.NAT == nil && r.ct.conn != nil && !r.ct.conn.removed {
			// A flow has rewritten the packet since. OVS treats it as a packet of the earlier connection, in a
			// direction that need not be the packet's (check_orig_tuple).
			s.counters.Unmodelled++
		}
	}
	if found && a.Force && ref.reply {
		s.ct.remove(ref.c)
		found = false
	}
	create := false
	switch {
	case found:
		meta.conn = ref.c
		meta.reply = ref.reply
		create = r.updateConn(meta, related, now)
		if a.NAT != nil && !create && meta.state&openflow.CTInv == 0 {
			r.translate(meta, related)
		}
	case related:
		meta.state = openflow.CTInv
	case r.ct.conn != nil && !r.ct.conn.removed && a.NAT == nil && r.ct.zone == zone &&
		r.ct.state&(openflow.CTSNAT|openflow.CTDNAT) != 0:
		// An earlier ct action in this zone has translated the packet, so no connection has its current tuple.
		meta.conn = r.ct.conn
		meta.reply = r.ct.reply
		create = r.updateConn(meta, false, now)
	default:
		if _, taken := s.ct.byTuple[tp]; taken { // the lookup above used the reversed tuple; OVS creates no duplicate
			meta.state = r.ct.state
			return
		}
		create = true
	}
	if create {
		meta.conn = nil
		meta.reply = false
		r.handleNew(meta, a, tp, now)
	}
	if meta.conn != nil {
		meta.orig = meta.conn.orig
	}
}

// updateConn advances the state and the expiry time of the connection meta.conn for the current packet, and sets the
// packet's ct_state in meta.state. If isICMPError is set, the packet is an ICMP error about the connection, and the
// connection stays unchanged.
//
// If the connection has ended and the packet starts a new connection with the same tuple, updateConn removes the old
// entry and returns true.
func (r *packetRun) updateConn(meta *ctMeta, isICMPError bool, now int64) (create bool) {
	c := meta.conn
	if isICMPError {
		meta.state |= openflow.CTRel
		if meta.reply {
			meta.state |= openflow.CTRpl
		}
		return false
	}
	switch c.state.update(r.pkt, c.orig.proto, meta.reply) {
	case updateInvalid:
		meta.state = openflow.CTInv
		meta.conn = nil
		return false
	case updateReopened:
		r.s.ct.remove(c)
		return true
	case updateStillNew:
		meta.state |= openflow.CTNew
	default:
		meta.state |= openflow.CTEst
		if meta.reply {
			meta.state |= openflow.CTRpl
		}
	}
	oldExpiry := c.expires
	c.expires = now + c.state.timeout(c.orig.proto)
	if c.expires < oldExpiry {
		r.s.scheduleConnExpiry(c) // the existing timer would fire too late
	}
	return false
}

// scheduleConnExpiry sets a timer that removes the conntrack entry c when it expires.
func (s *Switch) scheduleConnExpiry(c *conn) {
	s.timers.add(c.expires, func(now int64) int64 {
		if c.removed {
			return 0
		}
		if c.expires > now {
			return c.expires
		}
		s.ct.remove(c)
		return 0
	})
}

// handleNew classifies a packet without a conntrack entry as +new or +inv, on the userspace datapath. If the packet is
// new and the ct action commits, handleNew creates an entry for the tuple tp and applies any NAT that the action
// requests. If the NAT finds no free tuple, the packet stays untranslated and gets no entry.
func (r *packetRun) handleNew(meta *ctMeta, a openflow.CT, tp tuple, now int64) {
	s := r.s
	if !canStartConnection(r.pkt, tp) {
		meta.state = openflow.CTInv
		return
	}
	meta.state = openflow.CTNew
	if !a.Commit {
		return
	}
	c := &conn{orig: tp, reply: tp.reversed(), state: newConnState(tp.proto)}
	if createsNAT(a) {
		if !s.allocateNAT(c, a.NAT) {
			// No port is free. As in OVS, the packet continues untranslated, and no entry is created.
			s.counters.NATExhausted++
			return
		}
	}
	c.expires = now + c.state.timeout(tp.proto)
	s.commit(c)
	meta.conn = c
	if c.snat || c.dnat {
		r.translate(meta, false)
	}
}

func (s *Switch) commit(c *conn) {
	s.ct.add(c)
	if s.peek != nil {
		s.peek.conns = append(s.peek.conns, c)
	}
	s.scheduleConnExpiry(c)
}

// evalCTExec evaluates the actions in ct(exec(…)), and returns the values and masks that they write to ct_mark and
// ct_label.
func (r *packetRun) evalCTExec(list []openflow.Action) (mark, label openflow.FieldMatch) {
	mark.Field, label.Field = openflow.CTMark, openflow.CTLabel
	put := func(f openflow.Field, v, mask openflow.Value) {
		m := &mark
		if f == openflow.CTLabel {
			m = &label
		}
		m.Value = m.Value.AndNot(mask).Or(v.And(mask))
		m.Mask = m.Mask.Or(mask)
	}
	for _, a := range list {
		switch a := a.(type) {
		case openflow.SetFieldAction:
			put(a.Field, a.Value, a.Mask)
		case openflow.MoveAction:
			put(a.Dst.Field, r.k.get(a.Src).Shl(uint(a.Dst.Lo)), a.Dst.Mask())
		}
	}
	return mark, label
}

// exposeCT copies the packet's conntrack metadata from r.ct into the ct_* fields of r.k, so that flows can match the
// metadata. The two parameters are not used.
func (r *packetRun) exposeCT(setMark, setLabel openflow.FieldMatch) {
	k := &r.k
	m := &r.ct
	mark := uint32(0)
	label := openflow.Value{}
	if m.conn != nil {
		mark = m.conn.mark
		label = m.conn.label
	}
	k[wCT] = uint64(m.state)<<32 | uint64(mark)
	k.setVal(openflow.CTLabel, label)
	k.setNum(openflow.CTZone, uint64(m.zone))
	for w := wCTIPv4; w < keyWords; w++ {
		k[w] = 0
	}
	if m.state&openflow.CTInv != 0 || !m.orig.src.IsValid() {
		return
	}
	if m.orig.src.Addr().Is4() {
		k[wCTIPv4] = ipv4Bits(m.orig.src.Addr())<<32 | ipv4Bits(m.orig.dst.Addr())
	} else {
		k.setVal(openflow.CTIPv6Src, openflow.AddrValue(m.orig.src.Addr()))
		k.setVal(openflow.CTIPv6Dst, openflow.AddrValue(m.orig.dst.Addr()))
	}
	src := m.orig.src.Port()
	dst := m.orig.dst.Port()
	if m.orig.icmp != 0 || m.orig.proto == packet.ProtoICMP || m.orig.proto == packet.ProtoICMPv6 {
		src = m.orig.icmp >> 8
		dst = m.orig.icmp & 0xff
	}
	k[wCTL4] = uint64(src)<<48 | uint64(dst)<<32 | uint64(m.orig.proto)
}

// tuple returns the packet's conntrack tuple in the given zone. The result ok is false if the packet cannot be tracked.
// If the packet is an ICMP error, the tuple is that of the embedded packet, but reversed, because the error travels in
// the opposite direction.
func (r *packetRun) tuple(zone uint16) (t tuple, isICMPError, ok bool) {
	k := &r.k
	if !k.isIP() {
		return t, false, false
	}
	p := r.packetForCT()
	if p.IsICMPError() {
		in := p.Inner
		if in == nil || !in.Src.IsValid() || !in.Dst.IsValid() {
			return t, true, false
		}
		t, ok = r.s.tupleOf(in, zone)
		return t.reversed(), true, ok
	}
	t, ok = r.s.tupleOf(p, zone)
	return t, false, ok
}

// packetForCT returns a shallow copy of the packet that includes the header changes made by actions so far. Conntrack
// builds its tuple from this copy.
func (r *packetRun) packetForCT() *packet.Packet {
	p := *r.pkt
	r.k.writeTo(&p)
	if r.inner != nil {
		p.Inner = r.inner
	}
	return &p
}

// tupleOf returns the tuple of p in zone. ok is false for ICMP types that conntrack does not track.
func (s *Switch) tupleOf(p *packet.Packet, zone uint16) (t tuple, ok bool) {
	t = tuple{zone: zone, proto: p.Proto}
	var src, dst uint16
	switch p.Proto {
	case packet.ProtoTCP, packet.ProtoUDP:
		src = p.SrcPort
		dst = p.DstPort
	case packet.ProtoSCTP:
		if !s.cfg.SCTPByAddress {
			src = p.SrcPort
			dst = p.DstPort
		}
	case packet.ProtoICMP:
		switch p.ICMPType {
		case packet.ICMPEchoRequest, packet.ICMPEchoReply, icmpTimestamp, icmpTimestamp + 1, icmpInformation,
			icmpInformation + 1, icmpAddressMask, icmpAddressMask + 1:
		default:
			return t, false
		}
		src = p.ICMPID
		t.icmp = uint16(p.ICMPType) << 8
	case packet.ProtoICMPv6:
		switch p.ICMPType {
		case packet.ICMPv6EchoRequest, packet.ICMPv6EchoReply:
		default:
			return t, false
		}
		src = p.ICMPID
		t.icmp = uint16(p.ICMPType) << 8
	}
	t.src, t.dst = netip.AddrPortFrom(p.Src.Unmap(), src), netip.AddrPortFrom(p.Dst.Unmap(), dst)
	return t, true
}

// DumpConntrack returns the conntrack entries of the given zones, oldest first. If zones is empty, it returns all
// entries.
func (s *Switch) DumpConntrack(zones []uint16) []datapath.ConntrackEntry {
	s.Tick()
	var list []datapath.ConntrackEntry
	for _, c := range s.ct.all() {
		if len(zones) > 0 && !slices.Contains(zones, c.orig.zone) {
			continue
		}
		list = append(list, c.entry())
	}
	return list
}

func (c *conn) entry() datapath.ConntrackEntry {
	return datapath.ConntrackEntry{
		Zone: c.orig.zone, Proto: c.orig.proto, OrigSrc: c.orig.src, OrigDst: c.orig.dst, ReplySrc: c.reply.src,
		ReplyDst: c.reply.dst, Mark: c.mark,
	}
}

// FlushConntrack deletes the conntrack entries that match any of the tuples, and returns the number of deleted entries.
// It never deletes ICMP entries. Each tuple must specify a protocol.
func (s *Switch) FlushConntrack(tuples []datapath.Tuple) int {
	s.Tick()
	n := 0
	for _, c := range s.ct.all() {
		for _, t := range tuples {
			if c.matchesFlush(t) {
				s.ct.remove(c)
				n++
				break
			}
		}
	}
	return n
}

func (c *conn) matchesFlush(t datapath.Tuple) bool {
	if t.Proto == 0 {
		panic("a flush of every protocol: Open vSwitch 3.1 may crash")
	}
	if t.Proto == packet.ProtoICMP || t.Proto == packet.ProtoICMPv6 {
		return false // OVS also compares identifier, type and code, which a datapath.Tuple lacks
	}
	if c.orig.zone != t.Zone || c.orig.proto != t.Proto {
		return false
	}
	serverMatches := addrPortMatches(t.Frontend, c.orig.dst) && addrPortMatches(t.Backend, c.reply.src)
	sourceMatches := !t.Source.IsValid() || t.Source.Unmap() == c.orig.src.Addr()
	snatMatches := !t.As.IsValid() || t.As.Unmap() == c.reply.dst.Addr()
	return serverMatches && sourceMatches && snatMatches
}

// addrPortMatches reports whether an actual address and port match a pattern. An unset address or a zero port in the
// pattern matches anything.
func addrPortMatches(pattern, actual netip.AddrPort) bool {
	addrMatches := !pattern.Addr().IsValid() || pattern.Addr().Unmap() == actual.Addr()
	portMatches := pattern.Port() == 0 || pattern.Port() == actual.Port()
	return addrMatches && portMatches
}

// ConntrackText returns the conntrack entries in the format of "ovs-appctl dpctl/dump-conntrack", one per line, oldest
// first.
func (s *Switch) ConntrackText() string {
	s.Tick()
	var b strings.Builder
	for _, c := range s.ct.all() {
		fmt.Fprintf(&b, "%s,orig=(%s),reply=(%s)", packet.ProtoName(c.orig.proto), c.orig.text(), c.reply.text())
		if c.orig.zone != 0 {
			fmt.Fprintf(&b, ",zone=%d", c.orig.zone)
		}
		if c.mark != 0 {
			fmt.Fprintf(&b, ",mark=%d", c.mark)
		}
		if !c.label.IsZero() {
			label := openflow.FieldMatch{Field: openflow.CTLabel, Value: c.label, Mask: openflow.Ones(128)}
			fmt.Fprintf(&b, ",labels=%s", strings.TrimPrefix(label.String(), "ct_label="))
		}
		if c.orig.proto == packet.ProtoTCP {
			state := c.state.text()
			if s.usesKernel() {
				state = cmp.Or(kernelStateNames[c.linux.TCP()], c.linux.TCP())
			}
			fmt.Fprintf(&b, ",protoinfo=(state=%s)", state)
		}
		b.WriteByte('\n')
	}
	return b.String()
}

func (t tuple) text() string {
	s := fmt.Sprintf("src=%s,dst=%s", t.src.Addr(), t.dst.Addr())
	switch t.proto {
	case packet.ProtoICMP, packet.ProtoICMPv6:
		return s + fmt.Sprintf(",id=%d,type=%d,code=%d", t.src.Port(), t.icmp>>8, t.icmp&0xff)
	case packet.ProtoTCP, packet.ProtoUDP, packet.ProtoSCTP:
		return s + fmt.Sprintf(",sport=%d,dport=%d", t.src.Port(), t.dst.Port())
	}
	return s
}
