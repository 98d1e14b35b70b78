package shell

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"towtank/agent/membership"
)

// The first bytes by which the TCP streams at the gossip port are told apart.
const (
	// greetingByte asks whether an agent listens at the port. An agent replies with the same byte, followed by its
	// gossip metadata. memberlist has no message type with this value.
	greetingByte = 'T'
	// encryptedByte is memberlist's encryptMsg, which starts an encrypted stream.
	encryptedByte = 10
)

// gossipPort is the TCP and UDP port of the gossip. It answers a TCP stream that starts with greetingByte itself, and
// passes all other traffic to the memberlist, which drops what it cannot decrypt.
type gossipPort struct {
	memberlist.Transport
	m       *Members
	members *listener
	closed  chan struct{}
	// hasReceived is set by each incoming packet, and cleared by Members.watchForDeafness.
	hasReceived atomic.Bool
}

// listener is the memberlist's Transport. It sends through the gossipPort, and receives the packets and streams that
// the port passes on.
type listener struct {
	*gossipPort
	packets chan *memberlist.Packet
	streams chan net.Conn
}

func (l *listener) PacketCh() <-chan *memberlist.Packet { return l.packets }
func (l *listener) StreamCh() <-chan net.Conn           { return l.streams }

// Shutdown does nothing, because the port outlives the memberlist. gossipPort.close closes it.
func (l *listener) Shutdown() error { return nil }

// openGossipPort binds the gossip port, or uses MembersConfig.Transport if that is set. The caller must then run
// serve.
func openGossipPort(m *Members) (*gossipPort, error) {
	p := &gossipPort{Transport: m.cfg.Transport, m: m, closed: make(chan struct{})}
	p.members = &listener{gossipPort: p, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn)}
	if p.Transport == nil {
		sockets, err := openGossipSockets(m.cfg.Bind, p.deliver)
		if err != nil {
			return nil, err
		}
		p.Transport = sockets
	}
	return p, nil
}

// serve dispatches incoming packets and streams until the port is closed.
func (p *gossipPort) serve() {
	for {
		select {
		case packet := <-p.PacketCh():
			p.deliver(packet)
		case c := <-p.StreamCh():
			go p.accept(c)
		case <-p.closed:
			return
		}
	}
}

// deliver hands an incoming packet to the memberlist.
func (p *gossipPort) deliver(packet *memberlist.Packet) {
	p.hasReceived.Store(true)
	select {
	case p.members.packets <- packet:
	case <-p.m.down:
	}
}

// accept reads the first byte of a new TCP stream. If that is greetingByte, with which another agent tests who listens
// at this port, accept replies with the same byte and this agent's metadata. Otherwise it hands the stream to the
// memberlist.
func (p *gossipPort) accept(c net.Conn) {
	first := make([]byte, 1)
	_ = c.SetDeadline(time.Now().Add(streamTimeout))
	if _, err := io.ReadFull(c, first); err != nil {
		_ = c.Close()
		return
	}
	from := hostOf(c.RemoteAddr().String())
	p.m.step(func(now time.Time) { p.m.gossip.Contacted(now, from) })
	if first[0] == greetingByte {
		if !p.m.stopped() {
			_, _ = c.Write(append(first, gossipDelegate{p.m}.NodeMeta(0)...))
		}
		_ = c.Close()
		return
	}
	select {
	case p.members.streams <- peekedConn{c, io.MultiReader(bytes.NewReader(first), c)}:
	case <-p.m.down:
		_ = c.Close()
	}
}

// maxStreamTime bounds every TCP connection that this agent opens. It exceeds streamTimeout, after which the recipient
// stops reading, because the recipient may accept the connection late.
const maxStreamTime = 5 * streamTimeout

// DialTimeout opens a TCP connection that has a deadline. memberlist sets none when it sends a message, so a peer that
// does not read would block the sender for as long as the connection lasts.
func (p *gossipPort) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	c, err := p.Transport.DialTimeout(address, timeout)
	if err != nil {
		return nil, err
	}
	_ = c.SetDeadline(time.Now().Add(maxStreamTime)) // It fails only if c is closed, and then so does a write.
	return c, nil
}

// maxGreetingLength is the maximum number of bytes of gossip metadata that are read from another agent's reply to
// greetingByte.
const maxGreetingLength = 64

const greetDialTimeout = 500 * time.Millisecond

// greet reports whether an agent listens at the given "host:port", and returns its metadata. The agent of an older
// release replies to greetingByte without metadata, with memberlist's encrypted error, or by closing the connection.
func (p *gossipPort) greet(to string) (metadata membership.Metadata, isAgent bool) {
	c, err := p.DialTimeout(to, greetDialTimeout)
	if err != nil {
		return "", false
	}
	defer func() { _ = c.Close() }()
	_ = c.SetDeadline(time.Now().Add(streamTimeout))
	first := []byte{greetingByte}
	if _, err := c.Write(first); err != nil {
		return "", false
	}
	if _, err := io.ReadFull(c, first); err != nil {
		return "", errors.Is(err, io.EOF)
	}
	if first[0] != greetingByte {
		return "", first[0] == encryptedByte
	}
	rest, _ := io.ReadAll(io.LimitReader(c, maxGreetingLength)) // After an error, the next greeting brings it.
	return membership.Metadata(rest), true
}

// close shuts down the transport, and then stops the goroutine that runs p.serve. The order matters, because the
// transport's goroutines exit only while p.serve reads from their channels.
func (p *gossipPort) close() error {
	defer close(p.closed)
	return p.Shutdown()
}

// peekedConn is a connection whose first byte was read and put back.
type peekedConn struct {
	net.Conn
	r io.Reader
}

func (c peekedConn) Read(b []byte) (int, error) { return c.r.Read(b) }

// hostOf returns the IP address in addr, which has the form "ip:port". It returns the zero Addr if addr does not parse.
func hostOf(addr string) netip.Addr {
	a, _ := netip.ParseAddrPort(addr)
	return a.Addr().Unmap()
}
