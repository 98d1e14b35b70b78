package host

import (
	"net/netip"

	"towtank/sim/packet"
)

// icmpError answers a packet with an ICMP or ICMPv6 error that carries it. There is none about errors, multicast
// packets and later fragments: RFC 1122, section 3.2.2.
func (n *Netns) icmpError(skb *skBuff, typ, code uint8) {
	p := skb.p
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
	if skb.family == 1 {
		e.Proto = packet.ProtoICMPv6
	}
	if e.TooBig() {
		e.PathMTU = skb.out.mtu
	}
	switch {
	case skb.in != nil && n.isLocal(p.Dst):
		e.Src = p.Dst
	case skb.in != nil && skb.family == 1:
		e.Src = n.source6(skb.in, p.Src) // an address of the link where the packet came in (net/ipv6/icmp.c)
	}
	foreignSource := skb.anySource && !n.isLocal(p.Src) // such as the reset of a REJECT rule
	if skb.local && !foreignSource {
		// The sender is this namespace: the socket gets the error, no packet is sent.
		e.SetIPs(p.Src, p.Src)
		e.Src = n.errorSource(p)
		back := &skBuff{p: e, family: skb.family, in: n.lo}
		if skb.ct != nil {
			n.untranslate(e, skb.ct, skb.reply)
		}
		n.q.Add(func() { n.deliverToSocket(back) })
		return
	}
	if skb.delivered {
		n.respond(e) // the packet has left conntrack (nf_reset_ct)
		return
	}
	n.sendRelated(skb, e)
}

// errorSource is the source address of an error that a namespace sends to its own socket.
func (n *Netns) errorSource(p *packet.Packet) netip.Addr {
	if n.isLocal(p.Src) {
		return p.Src
	}
	return p.Dst
}

// sendRelated sends e, an error or a reset about the packet c. It is attached to the connection of c (nf_conntrack_attach):
// conntrack could not always find that by itself, if c is translated already or its entry is not confirmed yet.
func (n *Netns) sendRelated(skb *skBuff, e *packet.Packet) {
	related := n.newSKB(e)
	if skb.ct != nil {
		related.ct = skb.ct
		related.reply = !skb.reply
		related.state = ctRelated
	}
	n.sendDeferred(related)
}

// respond sends an answer of a socket, or the refusal of a port without one, as a packet like any other.
func (n *Netns) respond(e *packet.Packet) { n.sendDeferred(n.newSKB(e)) }

// sendDeferred sends a packet once the one that is being handled is finished.
func (n *Netns) sendDeferred(skb *skBuff) {
	skb.anySource = true
	n.q.Add(func() {
		// Nobody waits for the result: an answer without a way back is lost.
		_ = n.send(skb)
	})
}

// newReset builds the RST that answers a TCP packet.
func newReset(p *packet.Packet) *packet.Packet {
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
