package host

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/sim/packet"
)

// Handler returns the answer to a packet that a listener got; nil for none. Addresses, ports, protocol, flags and trace
// are filled in if the handler leaves them zero.
type Handler func(in *packet.Packet) *packet.Packet

type listenKey struct {
	proto uint8
	port  uint16
	addr  netip.Addr // invalid: all
}

type session struct {
	local, remote netip.AddrPort
}

// client is the socket of a client. As in Linux, several can have the same port if each is connected to another remote
// end.
type client struct {
	remote  netip.AddrPort // invalid: not connected
	local   netip.Addr     // the source of its packets; invalid until a connected socket has sent one
	receive func(*packet.Packet)
}

// sockets are the namespace's listeners and client sockets.
type sockets struct {
	listeners map[listenKey]Handler
	clients   map[listenKey][]*client // in the order in which they were made
	// sessions are the TCP connections of listeners: true while established, false while the last ACK is missing.
	sessions map[session]bool
	gate     Gate
}

// Gate decides which handler serves a port, given the listener there, which may be nil. A nil result closes the port.
type Gate func(proto uint8, port uint16, listener Handler) Handler

// SetGate sets the gate that is asked about every port.
func (n *Netns) SetGate(g Gate) { n.socks.gate = g }

func newSockets() sockets {
	return sockets{map[listenKey]Handler{}, map[listenKey][]*client{}, map[session]bool{}, nil}
}

// reboot ends all connections and client sockets. Listeners stay: their processes start again.
func (s *sockets) reboot() {
	s.clients = map[listenKey][]*client{}
	s.sessions = map[session]bool{}
}

// Echo is a Handler that sends the payload back.
func Echo(in *packet.Packet) *packet.Packet { return &packet.Packet{Payload: in.Payload} }

// Listen serves a port on all addresses. For TCP, the handler is called for each SYN, and answers it with the SYN+ACK;
// then for each packet of the connection with PSH or a payload. A second Listen on the port replaces the handler; nil
// closes the port.
func (n *Netns) Listen(proto uint8, port uint16, fn Handler) {
	n.ListenOn(netip.Addr{}, proto, port, fn)
}

// ListenOn is Listen on one address.
func (n *Netns) ListenOn(addr netip.Addr, proto uint8, port uint16, fn Handler) {
	k := listenKey{proto, port, addr}
	if fn == nil {
		delete(n.socks.listeners, k)
		return
	}
	n.socks.listeners[k] = fn
}

// Bind opens a client socket on a local port; for ICMP, port is the identifier of echo requests. fn gets everything
// that comes back to it: SYN+ACK, RST, data, echo replies, and ICMP errors about its packets. The namespace
// acknowledges a SYN or FIN itself. closeSocket closes the socket, and reports whether there still was one: a reboot
// ends all. It sends nothing.
func (n *Netns) Bind(proto uint8, port uint16, fn func(in *packet.Packet)) (closeSocket func() bool, err error) {
	return n.Connect(proto, port, netip.AddrPort{}, fn)
}

// Connect is Bind for a socket that is connected to one remote end; for ICMP, the port of remote is 0. Sockets with
// different remote ends can have the same local port.
func (n *Netns) Connect(proto uint8, port uint16, remote netip.AddrPort,
	fn func(in *packet.Packet)) (closeSocket func() bool, err error) {
	k := listenKey{proto: proto, port: port}
	for _, c := range n.socks.clients[k] {
		if c.remote == remote || !c.remote.IsValid() || !remote.IsValid() {
			return nil, fmt.Errorf("bind %s port %d in %s: Address already in use", packet.ProtoName(proto), port,
				n.Name())
		}
	}
	sock := &client{remote: remote, receive: fn}
	n.socks.clients[k] = append(n.socks.clients[k], sock)
	return func() bool {
		all := n.socks.clients[k]
		left := slices.DeleteFunc(all, func(c *client) bool { return c == sock })
		n.socks.clients[k] = left
		if len(left) == 0 {
			delete(n.socks.clients, k)
		}
		return len(left) < len(all)
	}, nil
}

// clientReceiver returns the function of the client socket that gets a packet from remote to local, or nil. A connected socket
// accepts only its own five-tuple.
func (s *sockets) clientReceiver(proto uint8, local, remote netip.AddrPort) func(*packet.Packet) {
	for _, c := range s.clients[listenKey{proto: proto, port: local.Port()}] {
		if !c.remote.IsValid() || (c.remote == remote && (!c.local.IsValid() || c.local == local.Addr())) {
			return c.receive
		}
	}
	return nil
}

// pingReceiver returns the function of the socket that gets an echo reply, or nil. Linux compares only the identifier.
func (s *sockets) pingReceiver(p *packet.Packet) func(*packet.Packet) {
	if take := s.clientReceiver(p.Proto, netip.AddrPortFrom(p.Dst, p.ICMPID), netip.AddrPortFrom(p.Src, 0)); take != nil {
		return take
	}
	if list := s.clients[listenKey{proto: p.Proto, port: p.ICMPID}]; len(list) > 0 {
		return list[len(list)-1].receive
	}
	return nil
}

// noteSource gives a connected socket the source address of a packet that it sends.
func (s *sockets) noteSource(p *packet.Packet) {
	if p.TCPFlags&packet.RST != 0 {
		return // it may refuse a packet that was for another address
	}
	for _, c := range s.clients[listenKey{proto: p.Proto, port: p.SrcPort}] {
		if c.remote == netip.AddrPortFrom(p.Dst, p.DstPort) {
			c.local = p.Src
		}
	}
}

func (s *sockets) listener(proto uint8, port uint16, addr netip.Addr) Handler {
	if h := s.listeners[listenKey{proto, port, addr}]; h != nil {
		return h
	}
	h := s.listeners[listenKey{proto: proto, port: port}]
	if s.gate != nil {
		return s.gate(proto, port, h)
	}
	return h
}

// deliverToSocket passes a packet to the client or listener that it is for, or refuses it.
func (n *Netns) deliverToSocket(skb *skBuff) {
	p := skb.p
	skb.delivered = true
	if p.Proto == packet.ProtoUDP && n.unseal(p) {
		return
	}
	if n.cfg.Delivered != nil {
		n.cfg.Delivered(p)
	}
	switch p.Proto {
	case packet.ProtoICMP, packet.ProtoICMPv6:
		n.icmpSocket(skb)
	case packet.ProtoTCP:
		n.tcpSocket(skb)
	case packet.ProtoUDP, packet.ProtoSCTP:
		local := netip.AddrPortFrom(p.Dst, p.DstPort)
		remote := netip.AddrPortFrom(p.Src, p.SrcPort)
		if fn := n.socks.clientReceiver(p.Proto, local, remote); fn != nil {
			fn(p)
			return
		}
		h := n.socks.listener(p.Proto, p.DstPort, p.Dst)
		if h == nil {
			// Real SCTP answers ABORT; here it is the same as with UDP.
			n.drop("local", fmt.Sprintf("nobody listens on %s port %d", packet.ProtoName(p.Proto), p.DstPort))
			if skb.family == 0 {
				n.icmpError(skb, packet.ICMPUnreachable, 3)
			} else {
				n.icmpError(skb, packet.ICMPv6Unreachable, 4)
			}
			return
		}
		n.reply(skb, h(p), 0)
	default:
		n.drop("local", "nobody takes protocol "+packet.ProtoName(p.Proto))
		if skb.family == 0 {
			n.icmpError(skb, packet.ICMPUnreachable, 2)
		}
	}
}

func (n *Netns) icmpSocket(skb *skBuff) {
	p := skb.p
	switch {
	case p.IsICMPError():
		if p.Inner == nil {
			return
		}
		if p.TooBig() && n.peek == nil {
			n.pathMTUs.learn(p.Inner.Dst, p.PathMTU, n.now())
		}
		port := p.Inner.SrcPort
		remote := p.Inner.DstPort
		if p.Inner.Proto == packet.ProtoICMP || p.Inner.Proto == packet.ProtoICMPv6 {
			port = p.Inner.ICMPID
			remote = 0
		}
		local := netip.AddrPortFrom(p.Inner.Src, port)
		if fn := n.socks.clientReceiver(p.Inner.Proto, local, netip.AddrPortFrom(p.Inner.Dst, remote)); fn != nil {
			fn(p)
		}
	case p.ICMPType == packet.ICMPEchoRequest && skb.family == 0, p.ICMPType == packet.ICMPv6EchoRequest && skb.family == 1:
		if !n.isLocal(p.Dst) {
			return // to a broadcast address: not answered (icmp_echo_ignore_broadcasts)
		}
		a := &packet.Packet{
			Src: p.Dst, Dst: p.Src, Proto: p.Proto, ICMPID: p.ICMPID, ICMPSeq: p.ICMPSeq, Payload: p.Payload,
			Size:  p.Size,
			Trace: p.Trace, ICMPType: packet.ICMPEchoReply,
		}
		if skb.family == 1 {
			a.ICMPType = packet.ICMPv6EchoReply
		}
		n.respond(a)
	case p.ICMPType == packet.ICMPEchoReply && skb.family == 0, p.ICMPType == packet.ICMPv6EchoReply && skb.family == 1:
		if fn := n.socks.pingReceiver(p); fn != nil {
			fn(p)
		}
	}
}

func (n *Netns) tcpSocket(skb *skBuff) {
	p := skb.p
	s := session{netip.AddrPortFrom(p.Dst, p.DstPort), netip.AddrPortFrom(p.Src, p.SrcPort)}
	if fn := n.socks.clientReceiver(p.Proto, s.local, s.remote); fn != nil && p.TCPFlags&(packet.SYN|packet.ACK) != packet.SYN {
		fn(p)
		// The model has no windows. An empty acknowledgement that belongs to no exchange counts as outside the window.
		stray := p.TCPFlags == packet.ACK && p.Trace == 0 && p.Ack == 0 && p.Payload == ""
		if p.TCPFlags&(packet.SYN|packet.FIN) != 0 || stray {
			ack := &packet.Packet{
				Src: p.Dst, Dst: p.Src, Proto: p.Proto, SrcPort: p.DstPort, DstPort: p.SrcPort, TCPFlags: packet.ACK,
				Seq: p.Ack, Ack: p.Seq + 1, Trace: p.Trace,
			}
			n.respond(ack)
		}
		return
	}
	h := n.socks.listener(p.Proto, p.DstPort, p.Dst)
	established, known := n.socks.sessions[s]
	switch {
	case p.TCPFlags&packet.RST != 0, known && !established && p.TCPFlags == packet.ACK:
		delete(n.socks.sessions, s)
	case p.TCPFlags&(packet.SYN|packet.ACK) == packet.SYN && h != nil:
		a := h(p)
		if a != nil {
			if n.peek != nil && !n.socks.sessions[s] {
				n.peek.sessions = append(n.peek.sessions, s)
			}
			n.socks.sessions[s] = true
			n.reply(skb, a, packet.SYN|packet.ACK)
		}
	case h != nil && established:
		if p.TCPFlags&packet.FIN != 0 {
			n.socks.sessions[s] = false
			n.reply(skb, &packet.Packet{}, packet.FIN|packet.ACK)
		} else if p.TCPFlags&packet.PSH != 0 || p.Payload != "" {
			n.reply(skb, h(p), packet.ACK)
		}
	default:
		if n.tracer != nil {
			n.record("local", packet.NoListener{Port: p.DstPort}, true)
		}
		n.respond(newReset(p))
	}
}

// reply fills in what a handler has left out of its answer, and sends it.
func (n *Netns) reply(skb *skBuff, a *packet.Packet, flags uint8) {
	if a == nil {
		return
	}
	in := skb.p
	a = a.Clone()
	if !a.Src.IsValid() {
		a.Src = in.Dst
	}
	if !a.Dst.IsValid() {
		a.Dst = in.Src
	}
	if a.Proto == 0 {
		a.Proto = in.Proto
	}
	if a.SrcPort == 0 {
		a.SrcPort = in.DstPort
	}
	if a.DstPort == 0 {
		a.DstPort = in.SrcPort
	}
	if a.TCPFlags == 0 && a.Proto == packet.ProtoTCP {
		a.TCPFlags = flags
		a.Seq, a.Ack = in.Ack, in.Seq+1
	}
	if a.Trace == 0 {
		a.Trace = in.Trace
	}
	a.DF = a.DF || in.DF
	n.respond(a)
}

// Listens reports whether something listens on an address and port.
func (n *Netns) Listens(at netip.AddrPort, proto uint8) bool {
	return n.socks.listener(proto, at.Port(), at.Addr()) != nil
}

// Listening returns the open ports as "tcp 8080", sorted, for dumps.
func (n *Netns) Listening() []string {
	var out []string
	//determinism:ignore the text depends on the listener alone, and the list is sorted
	for k := range n.socks.listeners {
		if n.socks.listener(k.proto, k.port, k.addr) == nil {
			continue
		}
		s := fmt.Sprintf("%s %d", packet.ProtoName(k.proto), k.port)
		if k.addr.IsValid() {
			s += " on " + k.addr.String()
		}
		out = append(out, s)
	}
	slices.Sort(out)
	return out
}
