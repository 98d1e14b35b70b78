package host

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
	"towtank/sim/netfilter"
	"towtank/sim/packet"
)

const (
	ctInvalid     = host.CTInvalid
	ctNew         = host.CTNew
	ctRelated     = host.CTRelated
	ctEstablished = host.CTEstablished
	ctUntracked   = host.CTUntracked
)

// tuple identifies one direction of a connection. For ICMP, sport holds the identifier, and dport the type and code.
type tuple struct {
	src, dst     netip.Addr
	sport, dport uint16
	proto        uint8
}

func (t tuple) invert() tuple {
	r := tuple{src: t.dst, dst: t.src, sport: t.dport, dport: t.sport, proto: t.proto}
	if t.proto == packet.ProtoICMP || t.proto == packet.ProtoICMPv6 {
		r.sport, r.dport = t.sport, invertICMP(t.dport)
	}
	return r
}

func icmpPort(typ, code uint8) uint16 { return uint16(typ)<<8 | uint16(code) }

func invertICMP(p uint16) uint16 {
	switch uint8(p >> 8) {
	case packet.ICMPEchoRequest:
		return icmpPort(packet.ICMPEchoReply, 0)
	case packet.ICMPEchoReply:
		return icmpPort(packet.ICMPEchoRequest, 0)
	case packet.ICMPv6EchoRequest:
		return icmpPort(packet.ICMPv6EchoReply, 0)
	case packet.ICMPv6EchoReply:
		return icmpPort(packet.ICMPv6EchoRequest, 0)
	}
	return p
}

func tupleOf(p *packet.Packet) tuple {
	t := tuple{src: p.Src, dst: p.Dst, proto: p.Proto}
	switch p.Proto {
	case packet.ProtoTCP, packet.ProtoUDP, packet.ProtoSCTP:
		t.sport = p.SrcPort
		t.dport = p.DstPort
	case packet.ProtoICMP, packet.ProtoICMPv6:
		t.sport, t.dport = p.ICMPID, icmpPort(p.ICMPType, p.ICMPCode)
	}
	return t
}

// conn is a conntrack entry.
type conn struct {
	orig, reply      tuple
	mark             uint32
	confirmed        bool
	state            netfilter.State
	srcDone, dstDone bool  // whether the nat table has made its source and its destination decision
	srcNAT, dstNAT   bool  // whether the source and the destination are translated
	foreignSNAT      bool  // a rule of other software has chosen the source
	masqueradeLink   *Link // the outgoing link when it was masqueraded; nil if it was not
	created, expires time.Time
	serial           uint64 // order of creation
	family           int
}

// conntrack is the namespace's connection tracking table. It models only conntrack zone 0.
type conntrack struct {
	byTuple map[tuple]*conn // both directions
	serial  uint64
	// sweepAt is the size of byTuple at which expired entries are removed.
	sweepAt int
	idle    idleConnections
}

func newConntrack() conntrack { return conntrack{byTuple: map[tuple]*conn{}, sweepAt: 1024} }

// find returns the conntrack entry that has the tuple k in either direction, or nil if there is none. The result reply
// is true if k is the entry's reply tuple. An expired entry is removed, and counts as missing.
func (t *conntrack) find(k tuple, now time.Time) (c *conn, reply bool) {
	c = t.byTuple[k]
	if c == nil {
		return nil, false
	}
	if !c.expires.After(now) {
		t.remove(c)
		return nil, false
	}
	return c, k == c.reply && k != c.orig
}

func (t *conntrack) remove(c *conn) {
	if t.byTuple[c.orig] == c {
		delete(t.byTuple, c.orig)
	}
	if t.byTuple[c.reply] == c {
		delete(t.byTuple, c.reply)
	}
}

// flushMasquerade removes the connections that MASQUERADE has translated to the given source address. It is called when
// the namespace loses that address.
func (t *conntrack) flushMasquerade(a netip.Addr) {
	for _, c := range t.all() {
		if c.masqueradeLink != nil && c.reply.dst == a {
			t.remove(c)
		}
	}
}

// all returns all conntrack entries, oldest first. It includes expired entries that have not been removed yet.
func (t *conntrack) all() []*conn {
	out := make([]*conn, 0, len(t.byTuple)/2)
	for k, c := range t.byTuple {
		if k == c.orig {
			out = append(out, c)
		}
	}
	slices.SortFunc(out, func(a, b *conn) int {
		if a.serial < b.serial {
			return -1
		}
		return 1
	})
	return out
}

func (t *conntrack) live(now time.Time) []*conn {
	return slices.DeleteFunc(t.all(), func(c *conn) bool { return !c.expires.After(now) })
}

// track finds or creates the conntrack entry of a packet and sets the packet's state, as nf_conntrack_in does. It
// returns false only if the table is full. An invalid packet continues, so that iptables rules can decide about it.
func (n *Netns) track(skb *skBuff) bool {
	if skb.state != 0 {
		return true // the packet is untracked, or already has an entry
	}
	p := skb.p
	if p.IsICMPError() {
		n.trackError(skb)
		return true
	}
	now := n.now()
	k := tupleOf(p)
	e, reply := n.ct.find(k, now)
	verdict := netfilter.Reopened
	if e != nil {
		verdict = n.refresh(e, p, reply)
		if verdict == netfilter.Reopened || verdict == netfilter.Refused {
			n.ct.remove(e)
		}
	}
	if verdict == netfilter.Reopened {
		verdict = netfilter.Invalid
		if netfilter.CanStartConnection(p, n.conf["net.netfilter.nf_conntrack_tcp_loose"] != 0) {
			if n.ConntrackFull() {
				n.record("conntrack", packet.ConntrackFull{}, true)
				return false
			}
			n.ct.serial++
			e = &conn{orig: k, reply: k.invert(), created: now, serial: n.ct.serial, family: skb.family}
			reply = false
			verdict = n.refresh(e, p, reply)
		}
	}
	switch {
	case verdict == netfilter.Invalid:
		skb.state = ctInvalid
	case reply || e.state.Replied:
		skb.ct = e
		skb.reply = reply
		skb.state = ctEstablished
	default:
		skb.ct = e
		skb.state = ctNew
	}
	return true
}

// refresh updates the protocol state and the expiry time of the conntrack entry e for the packet p. It returns
// conntrack's verdict on the packet. Set reply if the packet travels in the reply direction.
func (n *Netns) refresh(e *conn, p *packet.Packet, reply bool) netfilter.Verdict {
	now := n.now()
	verdict, timeout := e.state.Update(p, reply, now.Sub(e.created))
	if timeout != "" {
		e.expires = now.Add(time.Duration(n.conf[string(timeout)]) * time.Second)
	}
	return verdict
}

// switchCTFields returns the ct_state and ct_mark that a switch with the kernel datapath sees on the packet.
func (skb *skBuff) switchCTFields() (state, mark uint32) {
	if skb.ct == nil {
		return 0, 0
	}
	state = openflow.CTTrk
	switch skb.state {
	case ctNew:
		state |= openflow.CTNew
	case ctEstablished:
		state |= openflow.CTEst
	case ctRelated:
		state |= openflow.CTRel
	}
	if skb.reply {
		state |= openflow.CTRpl
	}
	return state, skb.ct.mark
}

// trackError marks an ICMP error as RELATED to the connection of the packet that it quotes, or as INVALID if there is
// no such connection. The quoted packet travelled in the opposite direction to the error.
func (n *Netns) trackError(skb *skBuff) {
	in := skb.p.Inner
	if !netfilter.CanBeRelated(skb.p) {
		skb.state = ctInvalid
		return
	}
	e, reply := n.ct.find(tupleOf(in).invert(), n.now())
	if e == nil {
		skb.state = ctInvalid
		return
	}
	skb.ct = e
	skb.reply = reply
	skb.state = ctRelated
}

// confirm inserts the packet's new conntrack entry, if there is one, into the table. It is called once the packet has
// passed POSTROUTING or INPUT, and reports whether the packet may continue. The result is false only if another
// connection has taken one of the entry's tuples in the meantime.
func (n *Netns) confirm(skb *skBuff) bool {
	e := skb.ct
	if e == nil || e.confirmed || skb.state == ctRelated || skb.reply {
		return true
	}
	now := n.now()
	for _, k := range []tuple{e.orig, e.reply} {
		if o, _ := n.ct.find(k, now); o != nil && o != e {
			n.drop("conntrack", "another entry has the same addresses and ports")
			return false
		}
	}
	e.confirmed = true
	if n.peek != nil {
		n.peek.conns = append(n.peek.conns, e)
	}
	n.ct.byTuple[e.orig] = e
	n.ct.byTuple[e.reply] = e
	if len(n.ct.byTuple) > n.ct.sweepAt {
		maps.DeleteFunc(n.ct.byTuple, func(_ tuple, c *conn) bool { return !c.expires.After(now) })
		n.ct.sweepAt = max(1024, 2*len(n.ct.byTuple))
	}
	return true
}

func (t tuple) addrPorts() (src, dst netip.AddrPort) {
	if t.proto == packet.ProtoICMP || t.proto == packet.ProtoICMPv6 {
		return netip.AddrPortFrom(t.src, t.sport), netip.AddrPortFrom(t.dst, t.sport)
	}
	return netip.AddrPortFrom(t.src, t.sport), netip.AddrPortFrom(t.dst, t.dport)
}

// DumpConntrack returns the conntrack entries that have not expired, oldest first. In an ICMP entry, every port holds
// the ICMP identifier.
func (n *Netns) DumpConntrack() []datapath.ConntrackEntry {
	var out []datapath.ConntrackEntry
	for _, c := range n.ct.live(n.now()) {
		out = append(out, c.entry())
	}
	return out
}

func (c *conn) entry() datapath.ConntrackEntry {
	e := datapath.ConntrackEntry{Proto: c.orig.proto, Mark: c.mark}
	e.OrigSrc, e.OrigDst = c.orig.addrPorts()
	e.ReplySrc, e.ReplyDst = c.reply.addrPorts()
	return e
}

// OpenConnections lists the UDP and TCP entries in the namespace's conntrack table (zone 0). It omits expired entries,
// and TCP connections in TIME_WAIT or CLOSE. The simulator uses it to implement
// datapath.KernelConnections.OpenConnections.
func (n *Netns) OpenConnections() (list []datapath.OpenConnection) {
	for _, c := range n.ct.live(n.now()) {
		if c.state.IsOpen(c.orig.proto) {
			list = append(list, datapath.OpenConnection{ConntrackEntry: c.entry(), Replied: c.state.Replied,
				Closing: c.state.Closing(), Seconds: uint32(c.expires.Sub(n.now()) / time.Second)})
		}
	}
	return list
}

// RestoreConnection creates the conntrack entry e in zone 0, replacing any entries that share a tuple with it. See
// datapath.KernelConnections.RestoreConnections.
func (n *Netns) RestoreConnection(e datapath.OpenConnection) {
	newTuple := func(src, dst netip.AddrPort) tuple {
		return tuple{src.Addr(), dst.Addr(), src.Port(), dst.Port(), e.Proto}
	}
	n.ct.serial++
	c := &conn{
		orig: newTuple(e.OrigSrc, e.OrigDst), reply: newTuple(e.ReplySrc, e.ReplyDst), mark: e.Mark,
		state:     netfilter.RestoredState(e.Proto, e.Replied, e.Closing),
		confirmed: true, srcDone: true, dstDone: true, srcNAT: e.ReplyDst != e.OrigSrc,
		created: n.now(), expires: n.now().Add(time.Duration(e.Seconds) * time.Second), serial: n.ct.serial,
	}
	if e.OrigSrc.Addr().Is6() {
		c.family = ipv6
	}
	for _, k := range []tuple{c.orig, c.reply} {
		if old := n.ct.byTuple[k]; old != nil {
			n.ct.remove(old)
		}
	}
	n.ct.byTuple[c.orig] = c
	n.ct.byTuple[c.reply] = c
}

// FlushConntrack deletes the conntrack entries that match any of the tuples, and returns the number deleted. In a
// tuple's Frontend or Backend, port 0 matches every port.
func (n *Netns) FlushConntrack(tuples []datapath.Tuple) int {
	count := 0
	for _, c := range n.ct.live(n.now()) {
		if slices.ContainsFunc(tuples, func(t datapath.Tuple) bool { return c.matchesTuple(t) }) {
			n.ct.remove(c)
			count++
		}
	}
	return count
}

func (c *conn) matchesTuple(t datapath.Tuple) bool {
	if t.Zone != 0 || (t.Proto != 0 && t.Proto != c.orig.proto) {
		return false
	}
	_, dst := c.orig.addrPorts()
	src, _ := c.reply.addrPorts()
	matches := func(have, want netip.AddrPort) bool {
		portMatches := want.Port() == 0 || have.Port() == want.Port()
		return !want.Addr().IsValid() || (have.Addr() == want.Addr() && portMatches)
	}
	sourceMatches := !t.Source.IsValid() || c.orig.src == t.Source
	snatMatches := !t.As.IsValid() || c.reply.dst == t.As
	return matches(dst, t.Frontend) && matches(src, t.Backend) && sourceMatches && snatMatches
}

// ConntrackText returns the unexpired conntrack entries as `conntrack -L` prints them.
func (n *Netns) ConntrackText() string {
	var b strings.Builder
	now := n.now()
	for _, c := range n.ct.live(now) {
		b.WriteString(c.text(now) + "\n")
	}
	return b.String()
}

func (c *conn) text(now time.Time) string {
	var b strings.Builder
	name := packet.ProtoName(c.orig.proto)
	if c.orig.proto == packet.ProtoICMPv6 {
		name = "icmpv6"
	}
	fmt.Fprintf(&b, "%-8s %d %d", name, c.orig.proto, int(c.expires.Sub(now)/time.Second))
	if c.orig.proto == packet.ProtoTCP {
		b.WriteString(" " + c.state.TCP())
	}
	side := func(t tuple) {
		fmt.Fprintf(&b, " src=%s dst=%s", t.src, t.dst)
		switch t.proto {
		case packet.ProtoICMP, packet.ProtoICMPv6:
			fmt.Fprintf(&b, " type=%d code=%d id=%d", t.dport>>8, t.dport&0xff, t.sport)
		case packet.ProtoTCP, packet.ProtoUDP, packet.ProtoSCTP:
			fmt.Fprintf(&b, " sport=%d dport=%d", t.sport, t.dport)
		}
	}
	side(c.orig)
	if !c.state.Replied {
		b.WriteString(" [UNREPLIED]")
	}
	side(c.reply)
	if c.state.Replied {
		b.WriteString(" [ASSURED]")
	}
	fmt.Fprintf(&b, " mark=%d use=1", c.mark)
	return b.String()
}
