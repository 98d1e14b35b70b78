package host

import (
	"net/netip"

	"towtank/sim/packet"
)

// icmpError answers a packet with an ICMP or ICMPv6 error that carries it. There is none about errors, multicast
// packets and later fragments: RFC 1122, section 3.2.2.
func (n *Netns) icmpError(c *pkt, typ, code uint8) {
	p := c.p
	if p.IsICMPError() || p.Frag == 3 || p.EthDst.IsMulticast() || !p.Src.IsValid() || p.Src.IsUnspecified() ||
		p.Src.IsMulticast() {
		return
	}
	inner := p.Clone()
	inner.Mark = 0
	inner.VLAN = 0
	inner.EthSrc = packet.MAC{}
	inner.EthDst = packet.MAC{}
	e := &packet.Packet{Dst: p.Src, Proto: packet.ProtoICMP, ICMPType: typ, ICMPCode: code, Inner: inner,
		Trace: p.Trace}
	if c.fi == 1 {
		e.Proto = packet.ProtoICMPv6
	}
	if e.TooBig() {
		e.PathMTU = c.out.mtu
	}
	switch {
	case c.in != nil && n.isLocal(p.Dst):
		e.Src = p.Dst
	case c.in != nil && c.fi == 1:
		e.Src = n.source6(c.in, p.Src) // an address of the link where the packet came in (net/ipv6/icmp.c)
	}
	inAnothersName := c.anySource && !n.isLocal(p.Src) // such as the reset of a REJECT rule
	if c.local && !inAnothersName {
		// The sender is this namespace: the socket gets the error, no packet is sent.
		e.SetIPs(p.Src, p.Src)
		e.Src = n.errorSource(p)
		back := &pkt{p: e, fi: c.fi, in: n.lo}
		if c.ct != nil {
			n.untranslate(e, c.ct, c.reply)
		}
		n.q.Add(func() { n.socket(back) })
		return
	}
	if c.delivered {
		n.respond(e) // the packet has left conntrack (nf_reset_ct)
		return
	}
	n.answer(c, e)
}

// errorSource is the source address of an error that a namespace sends to its own socket.
func (n *Netns) errorSource(p *packet.Packet) netip.Addr {
	if n.isLocal(p.Src) {
		return p.Src
	}
	return p.Dst
}

// answer sends e, an error or a reset about the packet c. It is attached to the connection of c (nf_conntrack_attach):
// conntrack could not always find that by itself, if c is translated already or its entry is not confirmed yet.
func (n *Netns) answer(c *pkt, e *packet.Packet) {
	a := n.newPkt(e)
	if c.ct != nil {
		a.ct = c.ct
		a.reply = !c.reply
		a.state = ctRelated
	}
	n.later(a)
}

// respond sends an answer of a socket, or the refusal of a port without one, as a packet like any other.
func (n *Netns) respond(e *packet.Packet) { n.later(n.newPkt(e)) }

// later sends a packet once the one that is being handled is finished.
func (n *Netns) later(a *pkt) {
	a.anySource = true
	n.q.Add(func() {
		// Nobody waits for the result: an answer without a way back is lost.
		_ = n.send(a)
	})
}

// reset builds the RST that answers a TCP packet.
func reset(p *packet.Packet) *packet.Packet {
	r := &packet.Packet{
		Proto: packet.ProtoTCP, SrcPort: p.DstPort, DstPort: p.SrcPort, TCPFlags: packet.RST | packet.ACK,
		Ack: p.Seq + 1, Trace: p.Trace,
	}
	if p.TCPFlags&packet.ACK != 0 {
		r.TCPFlags = packet.RST
		r.Seq = p.Ack
		r.Ack = 0
	}
	r.SetIPs(p.Dst, p.Src)
	return r
}
