package shell

import (
	"bytes"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	// gossipReceiveBuffer is the size in bytes of the UDP socket's buffer, as in memberlist's own transport.
	gossipReceiveBuffer = 2 << 20
	// socketRetryDelay is the pause after a socket error that may pass, such as a lack of file descriptors.
	socketRetryDelay = 10 * time.Millisecond
)

// gossipSockets is a memberlist.Transport with a TCP and a UDP socket. It replaces memberlist.NetTransport, which
// allocates 64 KiB for each packet and so keeps the garbage collector of an idle agent busy.
type gossipSockets struct {
	address  netip.AddrPort
	tcp      *net.TCPListener
	udp      *udpSocket
	streams  chan net.Conn
	routines sync.WaitGroup
}

// openGossipSockets listens at address. It passes each packet to the function deliver, on the goroutine that reads the
// socket. Shutdown waits for deliver to return.
func openGossipSockets(address netip.AddrPort, deliver func(*memberlist.Packet)) (*gossipSockets, error) {
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(address))
	if err != nil {
		return nil, err
	}
	socket, err := listenUDP(address, gossipReceiveBuffer)
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	s := &gossipSockets{address: address, tcp: tcp, udp: socket, streams: make(chan net.Conn)}
	s.routines.Go(s.acceptStreams)
	s.routines.Go(func() { s.readPackets(deliver) })
	return s, nil
}

func (s *gossipSockets) acceptStreams() {
	for {
		switch c, err := s.tcp.Accept(); {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			time.Sleep(socketRetryDelay) // sleep, so that a lasting error does not spin
		default:
			s.streams <- c
		}
	}
}

func (s *gossipSockets) readPackets(deliver func(*memberlist.Packet)) {
	buffer := make([]byte, 1<<16)
	for {
		switch n, from, err := s.udp.Receive(buffer); {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			time.Sleep(socketRetryDelay) // sleep, so that a lasting error does not spin
		case n > 0:
			sender := net.UDPAddrFromAddrPort(from)
			deliver(&memberlist.Packet{Buf: bytes.Clone(buffer[:n]), From: sender, Timestamp: time.Now()})
		}
	}
}

// PacketCh returns nil, because packets go to the function that was passed to openGossipSockets.
func (*gossipSockets) PacketCh() <-chan *memberlist.Packet { return nil }

func (s *gossipSockets) StreamCh() <-chan net.Conn { return s.streams }

func (s *gossipSockets) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return s.address.Addr().Unmap().AsSlice(), int(s.address.Port()), nil
}

func (s *gossipSockets) WriteTo(packet []byte, address string) (time.Time, error) {
	to, err := netip.ParseAddrPort(address)
	if err == nil {
		err = s.udp.Send(packet, to)
	}
	return time.Now(), err
}

func (*gossipSockets) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return net.DialTimeout("tcp", address, timeout)
}

func (s *gossipSockets) Shutdown() error {
	defer s.routines.Wait()
	return errors.Join(s.tcp.Close(), s.udp.Close())
}
