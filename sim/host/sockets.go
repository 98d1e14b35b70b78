package host

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/sim/packet"
)

// Handler is the server behind a listening port. It receives a request packet, and returns the reply, or nil for no
// reply. The handler may leave the reply's addresses, ports, protocol, TCP flags and Trace field zero. The namespace
// then sets them to suit the request.
type Handler func(in *packet.Packet) *packet.Packet

type listenKey struct {
	proto uint8
	port  uint16
	addr  netip.Addr // if invalid, all addresses
}

type session struct {
	local, remote netip.AddrPort
}

// client is a client socket. As in Linux, several sockets can share a local port if they are connected to different
// remote ends.
type client struct {
	remote  netip.AddrPort // invalid if the socket is not connected
	local   netip.Addr     // the source of its packets; invalid until a connected socket has sent one
	receive func(*packet.Packet)
}

// sockets are the namespace's listeners and client sockets.
type sockets struct {
	listeners map[listenKey]Handler
	clients   map[listenKey][]*client // in order of creation
	// sessions holds the TCP connections of listeners. The value is true while the connection is established, and false
	// after a FIN, until the last ACK arrives.
	sessions map[session]bool
	gate     Gate
}

// Gate is a hook that can open or close any port of a namespace. It gets the handler that Listen registered for the
// port, or nil if there is none. It returns the handler that should serve the port, or nil if the port is closed.
type Gate func(proto uint8, port uint16, listener Handler) Handler

// SetGate installs a hook that decides which handler, if any, serves a port. The hook is called whenever the namespace
// looks for a listener. It is skipped if ListenOn has bound a listener to the specific address and port.
func (n *Netns) SetGate(g Gate) { n.socks.gate = g }

func newSockets() sockets {
	return sockets{map[listenKey]Handler{}, map[listenKey][]*client{}, map[session]bool{}, nil}
}

// reboot discards all connections and client sockets. It keeps the listeners, as if their processes had restarted.
func (s *sockets) reboot() {
	s.clients = map[listenKey][]*client{}
	s.sessions = map[session]bool{}
}

// Listen serves the given port on all addresses with the handler fn. For TCP, the handler is called for each SYN, and
// its reply becomes the SYN+ACK. The handler is then called for each packet of the connection that has PSH or a
// payload. Calling Listen again for the port replaces the handler, and a nil handler closes the port.
func (n *Netns) Listen(proto uint8, port uint16, fn Handler) {
	n.ListenOn(netip.Addr{}, proto, port, fn)
}

// ListenOn is like Listen, but serves only the address addr.
func (n *Netns) ListenOn(addr netip.Addr, proto uint8, port uint16, fn Handler) {
	k := listenKey{proto, port, addr}
	if fn == nil {
		delete(n.socks.listeners, k)
		return
	}
	n.socks.listeners[k] = fn
}

// Bind opens a client socket on a local port. For ICMP, the port is the identifier of the echo requests. The function
// fn receives every packet for the socket: SYN+ACK, RST, data, echo replies, and ICMP errors about the socket's
// packets. The namespace itself acknowledges a SYN+ACK or FIN.
//
// The returned function closes the socket without sending anything. It returns false if the socket was already closed,
// for example by a reboot.
func (n *Netns) Bind(proto uint8, port uint16, fn func(in *packet.Packet)) (closeSocket func() bool, err error) {
	return n.Connect(proto, port, netip.AddrPort{}, fn)
}

// Connect is like Bind, but the socket is connected to the given remote address and port. For ICMP, the remote port is
// 0. Sockets with different remote ends can share a local port.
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

// clientReceiver finds the client socket for a packet with the given protocol and the given local and remote ends. It
// returns the socket's receive callback, or nil if there is no such socket. A connected socket accepts only its own
// five-tuple.
func (s *sockets) clientReceiver(proto uint8, local, remote netip.AddrPort) func(*packet.Packet) {
	for _, c := range s.clients[listenKey{proto: proto, port: local.Port()}] {
		localMatches := !c.local.IsValid() || c.local == local.Addr()
		if !c.remote.IsValid() || (c.remote == remote && localMatches) {
			return c.receive
		}
	}
	return nil
}

// pingReceiver returns the receive callback of the socket for the echo reply p, or nil. If no socket matches the
// addresses, it uses the newest socket with p's identifier, because Linux compares only the identifier.
func (s *sockets) pingReceiver(p *packet.Packet) func(*packet.Packet) {
	local := netip.AddrPortFrom(p.Dst, p.ICMPID)
	remote := netip.AddrPortFrom(p.Src, 0)
	if receive := s.clientReceiver(p.Proto, local, remote); receive != nil {
		return receive
	}
	if list := s.clients[listenKey{proto: p.Proto, port: p.ICMPID}]; len(list) > 0 {
		return list[len(list)-1].receive
	}
	return nil
}

// noteSource records the source address of the outgoing packet p as the local address of its connected socket.
func (s *sockets) noteSource(p *packet.Packet) {
	if p.TCPFlags&packet.RST != 0 {
		return // the RST may be rejecting a packet that was sent to another local address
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

// deliverToSocket passes a packet that is addressed to this namespace to its recipient: a WireGuard link, a client
// socket, a listener or the ICMP code. If the port is closed, deliverToSocket replies with a TCP reset or an ICMP
// error.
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
			// Real SCTP replies with ABORT, but the model treats it like UDP.
			n.drop("local", fmt.Sprintf("nobody listens on %s port %d", packet.ProtoName(p.Proto), p.DstPort))
			if skb.family == ipv4 {
				n.icmpError(skb, packet.ICMPUnreachable, 3)
			} else {
				n.icmpError(skb, packet.ICMPv6Unreachable, 4)
			}
			return
		}
		n.reply(skb, h(p), 0)
	default:
		n.drop("local", "nobody takes protocol "+packet.ProtoName(p.Proto))
		if skb.family == ipv4 {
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
	case p.ICMPType == packet.ICMPEchoRequest && skb.family == ipv4,
		p.ICMPType == packet.ICMPv6EchoRequest && skb.family == ipv6:
		if !n.isLocal(p.Dst) {
			return // to a broadcast address: not answered (icmp_echo_ignore_broadcasts)
		}
		a := &packet.Packet{
			Src: p.Dst, Dst: p.Src, Proto: p.Proto, ICMPID: p.ICMPID, ICMPSeq: p.ICMPSeq, Payload: p.Payload,
			Size:  p.Size,
			Trace: p.Trace, ICMPType: packet.ICMPEchoReply,
		}
		if skb.family == ipv6 {
			a.ICMPType = packet.ICMPv6EchoReply
		}
		n.respond(a)
	case p.ICMPType == packet.ICMPEchoReply && skb.family == ipv4,
		p.ICMPType == packet.ICMPv6EchoReply && skb.family == ipv6:
		if fn := n.socks.pingReceiver(p); fn != nil {
			fn(p)
		}
	}
}

func (n *Netns) tcpSocket(skb *skBuff) {
	p := skb.p
	s := session{netip.AddrPortFrom(p.Dst, p.DstPort), netip.AddrPortFrom(p.Src, p.SrcPort)}
	isSYN := p.TCPFlags&(packet.SYN|packet.ACK) == packet.SYN
	if fn := n.socks.clientReceiver(p.Proto, s.local, s.remote); fn != nil && !isSYN {
		fn(p)
		// The model has no TCP windows. It treats an empty ACK that belongs to no exchange as outside the window, and
		// acknowledges it.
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
	case isSYN && h != nil:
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

// reply sends the packet that a Handler returned for the request skb. It does nothing if that packet is nil. Zero
// addresses, ports, protocol and Trace are filled in from the request. A TCP reply without flags gets the given flags.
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

// Listens reports whether a listener serves the given address, port and protocol.
func (n *Netns) Listens(at netip.AddrPort, proto uint8) bool {
	return n.socks.listener(proto, at.Port(), at.Addr()) != nil
}

// Listening returns a sorted list of the open ports that Listen or ListenOn has registered, for debugging output. An
// element looks like "tcp 8080", or like "tcp 8080 on 10.0.0.1" if the listener is bound to one address.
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
