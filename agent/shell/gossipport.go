package shell

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// The first bytes by which the TCP streams at the gossip port are told apart.
const (
	// greetingByte tests which kind of agent listens at the port. An agent that keeps track of incompatible peers
	// replies with the same byte, which from protocol level 5 is followed by its gossip metadata. memberlist has no
	// message type with this value.
	greetingByte = 'T'
	// encryptedByte is memberlist's encryptMsg, which starts an encrypted stream.
	encryptedByte = 10
)

// gossipPort shares one TCP and UDP port between two memberlists, an encrypted one and a clear-text one. It dispatches
// incoming traffic as follows:
//   - A TCP stream that starts with greetingByte is answered by the gossipPort, and reaches neither memberlist.
//   - From an agent that is known to gossip in clear text, all UDP packets and the unencrypted TCP streams go to the
//     clear-text memberlist; see newCleartext.
//   - All other traffic goes to the encrypted memberlist, which drops what it cannot decrypt.
type gossipPort struct {
	memberlist.Transport
	m                  *Members
	members, cleartext *listener
	closed             chan struct{}
	// hasReceived is set by each incoming packet, and cleared by Members.watchForDeafness.
	hasReceived atomic.Bool
}

// listener is the memberlist.Transport of one memberlist. It sends through the shared gossipPort, and receives only the
// packets and streams that the port dispatches to it.
type listener struct {
	*gossipPort
	packets chan *memberlist.Packet
	streams chan net.Conn
}

func (l *listener) PacketCh() <-chan *memberlist.Packet { return l.packets }
func (l *listener) StreamCh() <-chan net.Conn           { return l.streams }

// Shutdown does nothing, because the shared port outlives both memberlists. gossipPort.close closes it.
func (l *listener) Shutdown() error { return nil }

// openGossipPort binds the gossip port, or uses MembersConfig.Transport if that is set. The caller must then run
// serve.
func openGossipPort(m *Members) (*gossipPort, error) {
	p := &gossipPort{Transport: m.cfg.Transport, m: m, closed: make(chan struct{})}
	for _, l := range []**listener{&p.members, &p.cleartext} {
		*l = &listener{gossipPort: p, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn)}
	}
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

// deliver hands an incoming packet to the encrypted or the clear-text memberlist.
func (p *gossipPort) deliver(packet *memberlist.Packet) {
	p.hasReceived.Store(true)
	to := p.members
	if p.m.isCleartextPeer(hostOf(packet.From.String())) {
		to = p.cleartext
	}
	select {
	case to.packets <- packet:
	case <-p.m.down:
	}
}

// accept reads the first byte of a new TCP stream. If that is greetingByte, with which another agent tests who listens
// at this port, accept replies with the same byte and this agent's metadata. Otherwise it hands the stream to the
// encrypted or the clear-text memberlist.
func (p *gossipPort) accept(c net.Conn) {
	first := make([]byte, 1)
	_ = c.SetDeadline(time.Now().Add(streamTimeout))
	if _, err := io.ReadFull(c, first); err != nil {
		_ = c.Close()
		return
	}
	from := hostOf(c.RemoteAddr().String())
	to := p.members
	p.m.step(func(now time.Time) { p.m.gossip.Contacted(now, from) })
	switch {
	case first[0] == greetingByte:
		if !p.m.stopped() {
			_, _ = c.Write(append(first, gossipDelegate{p.m}.NodeMeta(0)...))
		}
		_ = c.Close()
		return
	case first[0] != encryptedByte && p.m.isCleartextPeer(from):
		to = p.cleartext
	}
	select {
	case to.streams <- peekedConn{c, io.MultiReader(bytes.NewReader(first), c)}:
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

// greet tests which kind of agent listens at the given "host:port". It sends greetingByte over TCP, and returns the
// first byte of the reply, and the metadata if there is any. It returns io.EOF if the peer accepts the connection and
// closes it without a reply.
func (p *gossipPort) greet(to string) (first byte, metadata string, err error) {
	c, err := p.DialTimeout(to, greetDialTimeout)
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = c.Close() }()
	_ = c.SetDeadline(time.Now().Add(streamTimeout))
	b := []byte{greetingByte}
	if _, err := c.Write(b); err != nil {
		return 0, "", err
	}
	if _, err := io.ReadFull(c, b); err != nil || b[0] != greetingByte {
		return b[0], "", err
	}
	rest, _ := io.ReadAll(io.LimitReader(c, maxGreetingLength)) // After an error, the peer counts as an older agent.
	return greetingByte, string(rest), nil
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
