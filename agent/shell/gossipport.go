package shell

import (
	"bytes"
	"io"
	"log"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
)

// First bytes of TCP streams at the gossip port.
const (
	// greetingByte asks who listens, and is also the answer of an agent that counts strangers. memberlist has no such type
	// of message.
	greetingByte = 'T'
	// encryptedByte is memberlist's encryptMsg.
	encryptedByte = 10
)

// gossipPort hands what arrives at the gossip port to whom it is for:
//
//	a greeting                                     is answered here
//	clear text of a verified clear-text stranger   cleartext, see newCleartext
//	all else                                       members, whose memberlist drops what it cannot decrypt
type gossipPort struct {
	memberlist.Transport
	m                  *Members
	members, cleartext *listener
	closed             chan struct{}
}

// listener is the port as one memberlist sees it.
type listener struct {
	*gossipPort
	packets chan *memberlist.Packet
	streams chan net.Conn
}

func (l *listener) PacketCh() <-chan *memberlist.Packet { return l.packets }
func (l *listener) StreamCh() <-chan net.Conn           { return l.streams }

// Shutdown does nothing: the port outlives both memberlists, see close.
func (l *listener) Shutdown() error { return nil }

// openGossipPort listens; nothing is read before serve.
func openGossipPort(m *Members) (*gossipPort, error) {
	p := &gossipPort{Transport: m.cfg.Transport, m: m, closed: make(chan struct{})}
	if p.Transport == nil {
		var err error
		p.Transport, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{m.cfg.Bind.Addr().String()}, BindPort: int(m.cfg.Bind.Port()),
			Logger: log.New(io.Discard, "", 0),
		})
		if err != nil {
			return nil, err
		}
	}
	for _, l := range []**listener{&p.members, &p.cleartext} {
		*l = &listener{gossipPort: p, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn)}
	}
	return p, nil
}

// serve reads the port until it is closed.
func (p *gossipPort) serve() {
	for {
		select {
		case packet := <-p.PacketCh():
			to := p.members
			if p.m.isCleartextPeer(hostOf(packet.From.String())) {
				to = p.cleartext
			}
			select {
			case to.packets <- packet:
			case <-p.m.down:
			}
		case c := <-p.StreamCh():
			go p.accept(c)
		case <-p.closed:
			return
		}
	}
}

func (p *gossipPort) accept(c net.Conn) {
	first := make([]byte, 1)
	_ = c.SetDeadline(time.Now().Add(streamTimeout))
	if _, err := io.ReadFull(c, first); err != nil {
		_ = c.Close()
		return
	}
	from := hostOf(c.RemoteAddr().String())
	to := p.members
	go p.m.checkCaller(from)
	switch {
	case first[0] == greetingByte:
		if !p.m.stopped() {
			_, _ = c.Write(first)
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

// greet returns the first byte of the answer to a greeting. The error is io.EOF if somebody listens and has none.
func (p *gossipPort) greet(to string) (byte, error) {
	c, err := p.DialTimeout(to, greetDialTimeout)
	if err != nil {
		return 0, err
	}
	defer func() { _ = c.Close() }()
	_ = c.SetDeadline(time.Now().Add(streamTimeout))
	b := []byte{greetingByte}
	if _, err := c.Write(b); err != nil {
		return 0, err
	}
	_, err = io.ReadFull(c, b)
	return b[0], err
}

// close ends serve after the transport, whose goroutines end only if they are read from.
func (p *gossipPort) close() error {
	defer close(p.closed)
	return p.Shutdown()
}

// peekedConn is a connection of which the first byte was read and put back.
type peekedConn struct {
	net.Conn
	r io.Reader
}

func (c peekedConn) Read(b []byte) (int, error) { return c.r.Read(b) }

// hostOf returns the address of "host:port"; it is not valid if that is something else.
func hostOf(addr string) netip.Addr {
	a, _ := netip.ParseAddrPort(addr)
	return a.Addr().Unmap()
}
