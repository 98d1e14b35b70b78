package host

import (
	"net/netip"

	"towtank/sim/packet"
)

// icmpError replies to the packet skb with an ICMP or ICMPv6 error of the given type and code. As RFC 1122, section
// 3.2.2 requires, it sends no error about an ICMP error, a multicast or broadcast frame, a non-first fragment, or a
// packet without a unicast source.
func (n *Netns) icmpError(skb *skBuff, typ, code uint8) {
	p := skb.p
	unicastSource := p.Src.IsValid() && !p.Src.IsUnspecified() && !p.Src.IsMulticast()
	if p.IsICMPError() || p.Frag == fragLater || p.EthDst.IsMulticast() || !unicastSource {
		return
	}
	inner := p.Clone()
	inner.Mark = 0
	inner.VLAN = 0
	inner.EthSrc = packet.MAC{}
	inner.EthDst = packet.MAC{}
	e := &packet.Packet{Dst: p.Src, Proto: packet.ProtoICMP, ICMPType: typ, ICMPCode: code, Inner: inner,
		Trace: p.Trace}
	if skb.family == ipv6 {
		e.Proto = packet.ProtoICMPv6
	}
	if e.TooBig() {
		e.PathMTU = skb.out.mtu
	}
	switch {
	case skb.in != nil && n.isLocal(p.Dst):
		e.Src = p.Dst
	case skb.in != nil && skb.family == ipv6:
		e.Src = n.source6(skb.in, p.Src) // an address of the incoming link (net/ipv6/icmp.c)
	}
	foreignSource := skb.anySource && !n.isLocal(p.Src) // such as the reset of a REJECT rule
	if skb.local && !foreignSource {
		// The sender is in this namespace, so deliver the error directly to its socket.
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

// errorSource returns the source address for an ICMP error about the packet p, when the error goes to a local socket.
// The result is p.Src if that address is local, and p.Dst otherwise.
func (n *Netns) errorSource(p *packet.Packet) netip.Addr {
	if n.isLocal(p.Src) {
		return p.Src
	}
	return p.Dst
}

// sendRelated sends the ICMP error or TCP reset e in response to the packet skb. The response is attached to the
// conntrack entry of skb, as nf_conntrack_attach does. Conntrack could not find that entry by itself if NAT has already
// changed skb, or if the entry is not confirmed yet.
func (n *Netns) sendRelated(skb *skBuff, e *packet.Packet) {
	related := n.newSKB(e)
	if skb.ct != nil {
		related.ct = skb.ct
		related.reply = !skb.reply
		related.state = ctRelated
	}
	n.sendDeferred(related)
}

// respond sends a reply from a socket or from a closed port through the normal output path. Unlike sendRelated, it does
// not attach a conntrack entry to the reply.
func (n *Netns) respond(e *packet.Packet) { n.sendDeferred(n.newSKB(e)) }

// sendDeferred queues skb to be sent after the packet that is being processed. The source address of skb need not be
// local.
func (n *Netns) sendDeferred(skb *skBuff) {
	skb.anySource = true
	n.q.Add(func() {
		// There is no caller to report to: a reply without a route is simply lost.
		_ = n.send(skb)
	})
}

// newReset returns the RST that replies to the TCP packet p.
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
