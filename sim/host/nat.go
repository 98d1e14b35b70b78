package host

import (
	"fmt"
	"net/netip"

	"towtank/datapath/host"
	"towtank/sim/cached"
	"towtank/sim/packet"
)

// manip selects which address of a packet NAT rewrites (nf_nat_manip_type). PREROUTING and OUTPUT rewrite the
// destination, POSTROUTING and INPUT the source.
type manip int

const (
	manipDst manip = iota
	manipSrc
)

// nat performs the NAT of one hook, and reports whether the packet continues. The first packet of a connection runs
// through the nat table, which chooses the translation. Every packet of the connection is then translated accordingly
// (nf_nat_inet_fn, nf_nat_packet).
func (n *Netns) nat(skb *skBuff, hook string, m manip) bool {
	e := skb.ct
	if e == nil {
		return true
	}
	decidedEarlier := true
	if skb.state == ctNew && !skb.reply {
		done := e.dstDone
		if m == manipSrc {
			done = e.srcDone
		}
		if !done {
			decidedEarlier = false
			if !n.runTable(n.ip[skb.family].iptables["nat"], skb, hook) {
				return false
			}
			if m == manipSrc && !e.srcDone {
				// No rule matched, but the source port may still have to change, because reply tuples must be unique.
				n.setupNAT(skb, manipSrc, natRange{})
			}
			e.dstDone = e.dstDone || m == manipDst
			e.srcDone = e.srcDone || m == manipSrc
		}
	}
	if hook == "POSTROUTING" && !skb.reply && e.masqueradeLink != nil && e.masqueradeLink != skb.out {
		// The packet would leave with the address of another link (nf_nat_oif_changed).
		n.ct.remove(e)
		n.drop("nat POSTROUTING", fmt.Sprintf("it was masqueraded on %s, and leaves by %s now: the connection ends",
			e.masqueradeLink.name, skb.out.name))
		return false
	}
	// Replies get the opposite translation: source NAT rewrites their destination.
	translated := e.dstNAT
	if (m == manipSrc) != skb.reply {
		translated = e.srcNAT
	}
	if !translated {
		return true
	}
	before := ""
	if n.tracer != nil {
		before = skb.p.String()
		if decidedEarlier && !skb.reply {
			n.record("conntrack", cached.Connection(e.text(n.now())), false)
		}
	}
	n.translate(skb, m)
	if n.tracer != nil {
		if after := skb.p.String(); after != before {
			n.record("nat "+hook, packet.Translated(before+" => "+after), false)
		}
	}
	return true
}

// natRange holds the address and the port range that an SNAT, DNAT or MASQUERADE target translates to, and the target's
// options.
type natRange struct {
	addr       netip.Addr // if invalid, the address is not changed
	ports      host.PortRange
	random     bool
	masquerade bool
}

// setupNAT chooses the translation for the packet's new connection, and stores it in the conntrack entry
// (nf_nat_setup_info). The argument m selects whether the source or the destination is translated. The range r gives
// the address and ports to translate to.
func (n *Netns) setupNAT(skb *skBuff, m manip, r natRange) {
	e := skb.ct
	cur := e.reply.invert()
	want := cur
	if r.addr.IsValid() {
		if m == manipSrc {
			want.src = r.addr
		} else {
			want.dst = r.addr
		}
	}
	want = n.uniquePort(e, want, m, r)
	if m == manipSrc {
		e.srcDone = true
		if r.masquerade {
			e.masqueradeLink = skb.out
		}
	} else {
		e.dstDone = true
	}
	if want == cur {
		return
	}
	e.reply = want.invert()
	if m == manipSrc {
		e.srcNAT = true
	} else {
		e.dstNAT = true
	}
}

// uniquePort chooses the port for translating the connection e, and returns the translated tuple tup with that port.
// The argument m selects the source or the destination port. A destination port changes only if r has a port range.
//
// The search starts at the current port or, if r does not allow that port, at the first port of r. With r.random, it
// starts at a random port instead. It ends at the first port with which the tuple clashes with no other connection. If
// no port is free, the returned tuple still clashes.
func (n *Netns) uniquePort(e *conn, tup tuple, m manip, r natRange) tuple {
	now := n.now()
	free := func(t tuple) bool {
		o, _ := n.ct.find(t.invert(), now)
		return o == nil || o == e
	}
	icmp := tup.proto == packet.ProtoICMP || tup.proto == packet.ProtoICMPv6
	hasPorts := icmp || tup.proto == packet.ProtoTCP || tup.proto == packet.ProtoUDP || tup.proto == packet.ProtoSCTP
	if !hasPorts {
		return tup
	}
	port := &tup.sport
	if m == manipDst && !icmp {
		port = &tup.dport
	}
	first, last := portRange(*port, icmp)
	if r.ports.Set && !icmp {
		first = r.ports.First
		last = r.ports.Last
		if *port < first || *port > last {
			*port = first
		}
	} else if m == manipDst {
		return tup
	}
	count := int(last) - int(first) + 1
	if r.random {
		*port = first + uint16(n.packetRand().IntN(count))
	}
	for range count {
		if free(tup) {
			return tup
		}
		if *port >= last || *port < first {
			*port = first
		} else {
			*port++
		}
	}
	return tup // no port is free: confirm drops the packet
}

// portRange returns the range in which the kernel's NAT searches for a replacement for the given source port
// (nf_nat_core.c). For ICMP, the range covers all identifiers.
func portRange(port uint16, icmp bool) (first, last uint16) {
	switch {
	case icmp:
		return 0, 65535
	case port < 512:
		return 1, 511
	case port < 1024:
		return 600, 1023
	}
	return 1024, 65535
}

// translate applies the NAT stored in the packet's conntrack entry to the packet. The argument m selects whether the
// source or the destination is rewritten. For an ICMP error, translate also rewrites the quoted packet.
func (n *Netns) translate(skb *skBuff, m manip) {
	e := skb.ct
	target := e.reply.invert() // for the original direction
	if skb.reply {
		target = e.orig.invert()
	}
	p := skb.p
	if p.Inner != nil && p.IsICMPError() {
		// The quoted packet travelled in the opposite direction, so its destination corresponds to the source of the
		// error, and vice versa.
		in := target.invert()
		if m == manipSrc {
			rewrite(p.Inner, in, manipDst)
			p.Src = target.src
		} else {
			rewrite(p.Inner, in, manipSrc)
			p.Dst = target.dst
		}
		return
	}
	rewrite(p, target, m)
}

func rewrite(p *packet.Packet, t tuple, m manip) {
	icmp := p.Proto == packet.ProtoICMP || p.Proto == packet.ProtoICMPv6
	if m == manipSrc {
		p.Src = t.src
		if icmp {
			p.ICMPID = t.sport
		} else {
			p.SrcPort = t.sport
		}
		return
	}
	p.Dst = t.dst
	if icmp {
		p.ICMPID = t.sport
	} else {
		p.DstPort = t.dport
	}
}

// untranslate undoes NAT in the packet that the ICMP error e quotes, so that the local socket that sent the packet
// recognises it. c is the conntrack entry of the quoted packet. Set reply if the quoted packet travelled in the reply
// direction.
func (n *Netns) untranslate(e *packet.Packet, c *conn, reply bool) {
	t := c.orig
	if reply {
		t = c.reply
	}
	rewrite(e.Inner, t, manipSrc)
	rewrite(e.Inner, t, manipDst)
	e.Dst = t.src
}

// natTarget runs an SNAT, DNAT or MASQUERADE target, and reports whether the packet continues.
func (n *Netns) natTarget(skb *skBuff, t host.TargetNAT) bool {
	if skb.ct == nil {
		return true
	}
	r := natRange{addr: t.Addr, ports: t.Ports, random: t.Random || t.RandomFully}
	m := manipSrc
	switch t.Kind {
	case "DNAT":
		m = manipDst
	case "MASQUERADE":
		r.masquerade = true
		hop := skb.p.Dst
		if skb.route != nil {
			hop = skb.route.nextHop(skb.p.Dst)
		}
		r.addr = n.addressFor(skb.out, hop, skb.p.Dst)
		if !r.addr.IsValid() {
			n.drop("nat POSTROUTING", fmt.Sprintf("MASQUERADE: %s has no address", skb.out.name))
			return false
		}
	}
	n.setupNAT(skb, m, r)
	return true
}
