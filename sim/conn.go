package sim

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"

	"towtank/sim/packet"
)

// Probe opens a new connection, or sends a datagram or an echo request, and then closes the socket. If a TCP connection
// is answered but a FIN is lost, the verdict is Unclosed. No virtual time passes, unless Flow.Patient is set.
func (w *World) Probe(f Flow) (Result, error) {
	c, err := w.traffic.dial(&f)
	if err != nil {
		return Result{}, err
	}
	c.finish()
	c.close()
	return c.last, nil
}

// Conn is a connection that stays open. All its packets have the same 5-tuple.
type Conn struct {
	t         *traffic
	flow      Flow
	src       netip.Addr
	sport     uint16
	open      bool
	closeFn   func() bool // closes the socket, false if it is gone already
	last      Result
	at        netip.AddrPort // where the last packet was delivered
	endpoint  netip.AddrPort // its destination after Service translation
	lastReply *packet.Packet
	seq, ack  uint32
	// server is the external host that accepted the connection, or nil for any other server. serverAt and translatedSrc
	// are the destination and source as the server saw them.
	server                  *External
	serverAt, translatedSrc netip.AddrPort
	// If replyData is not empty, the next packet carries requestData, and the server responds with replyData.
	requestData, replyData string
	// established is set once the other end has accepted a TCP connection.
	established bool
	// lostSocket is set if the connection belongs to a stream, and its client is a node that has rebooted.
	lostSocket bool
	// Reset is set once the connection was refused or reset.
	Reset bool
}

// Last returns the result of the latest Send, or of the connection's first packet if there was no Send.
func (c *Conn) Last() Result { return c.last }

// Open opens a connection, which stays open until Conn.Close. Conn.Last returns the result of its first packet.
func (w *World) Open(f Flow) (*Conn, error) { return w.traffic.dial(&f) }

// Close closes the client's socket. Outside World.Peek, an established TCP connection is ended with an RST. Further
// calls do nothing.
func (c *Conn) Close() { c.close() }

func (c *Conn) close() {
	if !c.open {
		return
	}
	c.open = false
	// A peek needs no RST: its state is rolled back, and each of its connections has its own port.
	if c.closeFn() && c.established && !c.Reset && c.t.w.peek == nil {
		c.reset()
	}
}

// reset sends an RST, which ends the TCP connection in the conntrack tables that it passes, so that the port can be
// reused at once. The test clients on real nodes close streams and open connections in the same way (SO_LINGER of 0 s).
func (c *Conn) reset() {
	p := c.packet()
	p.TCPFlags = packet.RST | packet.ACK
	p.Size = 0
	c.send(p, &Result{})
}

func (t *traffic) dial(f *Flow) (*Conn, error) {
	c := &Conn{t: t, flow: *f}
	if err := c.dial(); err != nil {
		return nil, err
	}
	return c, nil
}

func (c *Conn) dial() error {
	t := c.t
	f := &c.flow
	t.saveJourney(&flight{}) // clear the last journey, in case nothing is sent
	if !f.To.IsValid() {
		c.last = Result{Verdict: Drop, Cause: CauseNoAddress, Note: "the other end has no address"}
		return nil
	}
	v6 := f.To.Is6()
	c.src = f.From.AddrTo(f.To)
	if !c.src.IsValid() {
		c.last = Result{Verdict: Drop, Cause: CauseNoAddress,
			Note: f.From.Name + " has no address of the family of " + f.To.String()}
		return nil
	}
	if f.Bind.IsValid() {
		if f.Bind.Is6() != v6 {
			c.last = Result{Verdict: Drop, Cause: CauseNoAddress,
				Note: f.Bind.String() + " is not of the family of " + f.To.String()}
			return nil
		}
		c.src = f.Bind
	}
	if f.From.NS == nil {
		c.last = Result{Verdict: Drop, Cause: CauseNotRunning, Note: f.From.Name + " does not run"}
		return nil
	}
	c.sport = t.sport(f)
	if f.From.Ext != nil {
		if err := f.From.Ext.prepare(f.To, f.Next); err != nil {
			return fmt.Errorf("%s: next hop for %s: %w", f.From.Name, f.To, err)
		}
	}
	remote := netip.AddrPortFrom(f.To, f.Port)
	if f.Proto == packet.ProtoICMP || f.Proto == packet.ProtoICMPv6 {
		remote = netip.AddrPortFrom(f.To, 0)
	}
	closeFn, err := f.From.NS.Connect(f.Proto, c.sport, remote, func(in *packet.Packet) {
		c.lastReply = in.Clone()
		if c.established && in.Trace == 0 && in.TCPFlags&packet.RST != 0 { // an RST outside any exchange
			c.Reset = true
		}
		if t.cur != nil && t.cur.id == in.Trace {
			t.cur.answered = true
		}
	})
	if err != nil {
		return fmt.Errorf("%s: port %d: %w", f.From.Name, c.sport, err)
	}
	c.closeFn = closeFn
	c.open = true
	first := c.packet()
	if f.Proto == packet.ProtoTCP {
		first.TCPFlags = packet.SYN
	}
	fl := c.exchange(first)
	c.server = t.w.External(c.last.Backend)
	c.serverAt = fl.at
	c.translatedSrc = netip.AddrPortFrom(fl.seenSrc, fl.seenPort)
	if t.takePort(f.SPort) && t.w.OnArrival != nil && fl.at.IsValid() {
		t.w.OnArrival(*f, fl.seenSrc, fl.at)
	}
	return nil
}

// takePort reports whether a new connection's source port is certainly unused by earlier connections. The argument is
// Flow.SPort. The result is true in these cases:
//   - The port is 0, so the simulator chooses a port.
//   - Inside World.Peek, the port is in the range that is reserved for Peek.
//   - Outside World.Peek, the port is below the ephemeral range, and is requested for the first time.
//
// Outside World.Peek, takePort also records a non-zero port in t.chosenPorts.
func (t *traffic) takePort(port uint16) bool {
	if port == 0 {
		return true
	}
	if t.w.peek != nil { // no connection uses a port that Peek assigns
		return port-peekPortFirst < peekPorts
	}
	fresh := !t.chosenPorts[port] && port < firstEphemeralPort
	t.chosenPorts[port] = true
	return fresh
}

// firstEphemeralPort is the start of Linux's ephemeral port range. Outside World.Peek, a client gets a lower source
// port only if Flow.SPort requests it.
const firstEphemeralPort = 32768

func (c *Conn) packet() *packet.Packet {
	f := &c.flow
	p := &packet.Packet{Proto: f.Proto, TTL: 64, Size: f.Size, DF: f.DF, SrcPort: c.sport, DstPort: f.Port, Seq: c.seq,
		Ack: c.ack}
	src := c.src
	if f.From.Pod == "" && f.From.Ext == nil && !f.Bind.IsValid() {
		// A process of the node binds to no address: the route decides.
		src = netip.Addr{}
	}
	p.SetIPs(src, f.To)
	switch f.Proto {
	case packet.ProtoICMP:
		p.ICMPType = packet.ICMPEchoRequest
		p.ICMPID = c.sport
		p.SrcPort = 0
		p.DstPort = 0
	case packet.ProtoICMPv6:
		p.ICMPType = packet.ICMPv6EchoRequest
		p.ICMPID = c.sport
		p.SrcPort = 0
		p.DstPort = 0
	}
	return p
}

// Send sends one more packet from the client, and returns the result. If the connection has been closed or reset, it
// sends nothing, and the verdict is Drop or Reject respectively.
func (c *Conn) Send() Result {
	if !c.open {
		c.last = Result{Verdict: Drop, Cause: CauseClosed, Note: "the connection is closed"}
		return c.last
	}
	if c.Reset {
		c.last = Result{Verdict: Reject, SPort: c.sport} // the socket reports the reset, and sends nothing
		return c.last
	}
	p := c.packet()
	if c.flow.Proto == packet.ProtoTCP {
		p.TCPFlags = packet.ACK | packet.PSH
		p.Payload = "data"
	}
	c.exchange(p)
	return c.last
}

// Push sends a packet from the server to the client. The verdict is Reject if the connection has been reset, and Drop
// if the client receives nothing. Push returns an error unless the server is an external host and the protocol is TCP
// or UDP.
func (c *Conn) Push() (Result, error) {
	if c.server == nil || (c.flow.Proto != packet.ProtoTCP && c.flow.Proto != packet.ProtoUDP) {
		return Result{}, errors.New("only an external host can send first, on an accepted connection of TCP or UDP")
	}
	if c.Reset {
		return Result{Verdict: Reject}, nil
	}
	p := &packet.Packet{Proto: c.flow.Proto, TTL: 64, SrcPort: c.serverAt.Port(), DstPort: c.translatedSrc.Port(),
		Ack: c.seq, Payload: "data"}
	p.SetIPs(c.serverAt.Addr(), c.translatedSrc.Addr())
	if p.Proto == packet.ProtoTCP {
		p.TCPFlags = packet.ACK | packet.PSH
	}
	c.lastReply = nil
	if c.server.ns.Send(p) != nil || c.lastReply == nil || c.lastReply.Src != c.flow.To {
		return Result{Verdict: Drop, Note: "the server's packet did not reach the client"}, nil
	}
	return Result{
		Verdict: OK, Arrived: true, Backend: c.server.name, Port: c.serverAt.Port(),
		Source: c.translatedSrc.Addr(), To: c.serverAt.Addr(),
	}, nil
}

// exchange sends packet p from the client, and stores the result in c.last. The verdict depends on the reply that has
// arrived by the time Conn.send returns. exchange returns the record of the packet's way through the network.
func (c *Conn) exchange(p *packet.Packet) *flight {
	t := c.t
	if c.flow.HTTP {
		p.Payload = "GET /healthz"
	}
	if c.replyData != "" {
		p.Payload = c.requestData
	}
	var r Result
	c.lastReply = nil
	fl, err := c.send(p, &r)
	t.saveJourney(fl)
	r.SPort = c.sport
	c.setVerdict(&r, fl, err)
	c.last = r
	c.at = fl.at
	c.endpoint = cmp.Or(fl.at, fl.endpoint)
	if r.Denied != nil && !fl.at.IsValid() {
		c.endpoint = r.Denied.To
	}
	if t.w.peek == nil { // the log of a peek is discarded
		line := fmt.Sprintf("%s %s:%d %s", packet.ProtoName(c.flow.Proto), c.flow.To, c.flow.Port, r.Verdict)
		if r.Source.IsValid() {
			line += fmt.Sprintf(" backend=%s source=%s", r.Backend, r.Source)
		}
		t.w.log.Add(t.w.queue.Now(), "packet", c.flow.From.Name, line)
	}
	return fl
}

// send sends packet p from the client, and records in r where the packet arrived. An agent may hold a packet back for a
// policy rule with domain names. If Flow.Patient is set, send waits for the release of such a packet.
func (c *Conn) send(p *packet.Packet, r *Result) (*flight, error) {
	t := c.t
	t.lastTraceID++
	p.Trace = t.lastTraceID
	// Open vSwitch ignores an RST that does not have the next sequence number. Only Size advances that number, because
	// Payload has no length on the wire.
	if p.TCPFlags&packet.SYN != 0 {
		c.seq++
	} else if p.Size > 0 {
		empty := *p
		empty.Size = 0
		c.seq += uint32(max(0, p.Size-empty.Length()))
	}
	prev := t.cur
	fl := &flight{id: p.Trace, result: r, from: c.flow.From, src: c.src, sport: c.sport, dialled: c.flow.To,
		port: p.DstPort, size: p.Size, reply: c.replyData}
	fl.journey.Start = c.flow.From.Name
	if n := c.flow.From.Node; n != nil {
		fl.journey.Start = n.name
	}
	t.cur = fl
	err := c.flow.From.NS.Send(p)
	t.cur = prev
	if fl.heldBy != nil && c.flow.Patient && err == nil {
		err = t.await(fl)
	}
	return fl, err
}

// TooBig is the Result.Note of a packet whose sender received an ICMP "packet too big" error.
const TooBig = "too big for the path"

// setVerdict sets the verdict and cause of r after the client has sent a packet. It decides by the last reply, by the
// packet's record fl, and by err, the error of sending.
func (c *Conn) setVerdict(r *Result, fl *flight, err error) {
	f := &c.flow
	if r.Via == "" && f.From.Node != nil {
		r.Via = f.From.Node.name
	}
	if r.ReplyVia == "" && r.Arrived {
		r.ReplyVia = c.t.nodeOf(r.Backend)
	}
	a := c.lastReply
	r.Verdict = Drop
	switch {
	case err != nil && a == nil:
		r.setCause(CauseSendFailed, err.Error())
		return
	case a == nil && fl.stray.IsValid() && fl.stray.Addr() == f.To:
		r.setCause(CauseWrongSource, fmt.Sprintf("an answer came from port %d, not from %d", fl.stray.Port(), f.Port))
		return
	case a == nil && fl.stray.IsValid():
		r.setCause(CauseWrongSource, "an answer came from "+fl.stray.Addr().String()+", not from "+f.To.String())
		return
	case a == nil:
		return
	case a.TooBig():
		r.setCause(CauseTooBig, TooBig)
	case c.t.w.program != nil && isPortUnreachable(a):
		r.Verdict = Reject // iptables' REJECT, which kube-proxy uses, answers from an address of the node
	case a.Src != f.To:
		r.setCause(CauseWrongSource, "an answer came from "+a.Src.String()+", not from "+f.To.String())
		return
	case a.IsICMPError():
		r.Verdict = Reject
	case a.Proto == packet.ProtoTCP && a.TCPFlags&packet.RST != 0:
		r.Verdict = Reject
		c.Reset = true
	case f.HTTP && a.Payload == "":
		r.setCause(CauseNoResponse, "the connection was accepted, and nothing answered the request")
	default:
		r.Verdict = OK
		c.established = f.Proto == packet.ProtoTCP
		if f.HTTP {
			_, _ = fmt.Sscanf(a.Payload, "HTTP/1.1 %d", &r.HTTP)
		}
		if !r.Arrived {
			c.t.recordKernelReply(r, fl)
		}
	}
}

// Shape sets the IP packet size in bytes, and the don't-fragment flag, for the packets that the client sends from now
// on.
func (c *Conn) Shape(size int, df bool) {
	c.flow.Size = size
	c.flow.DF = df
}
