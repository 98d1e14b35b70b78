//go:build linux

package netns

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"towtank/e2e/machine/space"
)

// The protocol of a load: a request is any number of zeros and then a byte 1. Its reply is the client's IPv4 address,
// as the server sees it. The client closes first, so that servers have no sockets in TIME_WAIT.
const (
	loadPort     = 9000
	endOfRequest = 1
	chunkBytes   = 1 << 18
)

// serveLoad replies to requests by TCP and UDP, on any number of connections at once.
func serveLoad(tb testing.TB, s *space.Space) {
	var l net.Listener
	var udp *net.UDPConn
	err := s.Do(func() (err error) {
		l, err = (&net.ListenConfig{KeepAlive: -1}).Listen(tb.Context(), "tcp4", fmt.Sprint(":", loadPort))
		if err == nil {
			udp, err = net.ListenUDP("udp4", &net.UDPAddr{Port: loadPort})
		}
		return err
	})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _, _ = l.Close(), udp.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go replyToRequests(c)
		}
	}()
	go func() {
		for request := []byte{0}; ; {
			_, from, err := udp.ReadFromUDPAddrPort(request)
			if err != nil {
				return
			}
			_, _ = udp.WriteToUDPAddrPort(from.Addr().Unmap().AsSlice(), from) // the client detects a missing reply
		}
	}()
}

func replyToRequests(c net.Conn) {
	defer c.Close()
	buffer := make([]byte, 64)
	for n, err := c.Read(buffer); err == nil; n, err = c.Read(buffer) {
		if buffer[n-1] == endOfRequest {
			_, _ = c.Write(c.RemoteAddr().(*net.TCPAddr).IP.To4()) // the client detects a missing reply
		} else if len(buffer) < chunkBytes {
			buffer = make([]byte, chunkBytes)
		}
	}
}

// load describes connections from one namespace.
type load struct {
	from *space.Space
	udp  bool
	// to returns the destination of the next connection.
	to func() netip.AddrPort
	// source, if set, returns the address to which the next connection is bound.
	source func() netip.Addr
	// seenAs, if valid, contains the client's address as the server must see it.
	seenAs netip.Prefix
	// timeout limits each connection. The default is 20 s.
	timeout time.Duration
}

// loadConn is a client's socket. Sockets are created in batches, because each visit to the namespace's thread would
// cost about as much as a connection.
type loadConn struct {
	fd   int
	file *os.File // once it connects
	to   netip.AddrPort
}

func (l load) sockets(count int) (conns []*loadConn, err error) {
	kind := unix.SOCK_STREAM
	if l.udp {
		kind = unix.SOCK_DGRAM
	}
	err = l.from.Do(func() error {
		for range count {
			fd, err := unix.Socket(unix.AF_INET, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			conns = append(conns, &loadConn{fd: fd, to: l.to()})
			if l.source == nil {
				continue
			}
			err = errors.Join(unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1),
				unix.Bind(fd, &unix.SockaddrInet4{Addr: l.source().As4()}))
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		for _, c := range conns {
			c.close()
		}
		return nil, fmt.Errorf("creating sockets: %w", err)
	}
	return conns, nil
}

// connect starts to connect. The first write waits for the handshake.
func (c *loadConn) connect() error {
	err := unix.Connect(c.fd, &unix.SockaddrInet4{Addr: c.to.Addr().As4(), Port: int(c.to.Port())})
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return fmt.Errorf("connecting to %s: %w", c.to, err)
	}
	c.file = os.NewFile(uintptr(c.fd), c.to.String())
	return nil
}

var zeros = make([]byte, chunkBytes)

// request sends that many chunks of zeros and the end of a request, and returns the reply.
func (c *loadConn) request(chunks int, within time.Duration) (netip.Addr, error) {
	var seen [4]byte
	err := c.file.SetDeadline(time.Now().Add(within))
	for i := 0; i < chunks && err == nil; i++ {
		_, err = c.file.Write(zeros)
	}
	if err == nil {
		_, err = c.file.Write([]byte{endOfRequest})
	}
	if err == nil {
		_, err = io.ReadFull(c.file, seen[:])
	}
	return netip.AddrFrom4(seen), err
}

func (c *loadConn) close() {
	if c.file == nil {
		_ = unix.Close(c.fd)
		return
	}
	_ = c.file.Close()
}

// once uses a socket for one request, and closes it.
func (l load) once(c *loadConn, chunks int) error {
	defer c.close()
	if err := c.connect(); err != nil {
		return err
	}
	seen, err := c.request(chunks, cmp.Or(l.timeout, 20*time.Second))
	if err == nil && l.seenAs.IsValid() && !l.seenAs.Contains(seen) {
		return fmt.Errorf("%s sees the client as %s, want %s", c.to, seen, l.seenAs)
	}
	return err
}

// parallelConnections is how many connections of a load are open at a time.
const parallelConnections = 32

// run makes connections in parallel, each with one request of that many chunks. It stops at the first error.
func (l load) run(connections, chunks int) error {
	conns, err := l.sockets(connections)
	if err != nil {
		return err
	}
	queue := make(chan *loadConn, len(conns))
	for _, c := range conns {
		queue <- c
	}
	close(queue)
	var all sync.WaitGroup
	errs := make(chan error, parallelConnections)
	for range min(parallelConnections, connections) {
		all.Go(func() {
			for c := range queue {
				if len(errs) > 0 {
					c.close()
				} else if err := l.once(c, chunks); err != nil {
					errs <- err
				}
			}
		})
	}
	all.Wait()
	close(errs)
	return <-errs
}

// paced makes one connection in each interval.
func (l load) paced(connections int, interval time.Duration) error {
	conns, err := l.sockets(connections)
	if err != nil {
		return err
	}
	var all sync.WaitGroup
	errs := make([]error, connections)
	tick := time.Tick(interval)
	for i, c := range conns {
		<-tick
		all.Go(func() { errs[i] = l.once(c, 0) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// always returns a function for load.to that always returns the given address.
func always(address string) func() netip.AddrPort {
	to := netip.MustParseAddrPort(address)
	return func() netip.AddrPort { return to }
}
