//go:build linux

package peer

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"towtank/sim/dns"
)

// server answers test traffic on one port and protocol, until its sockets are closed.
type server struct {
	name     atomic.Pointer[string]
	port     uint16
	zoneFile string
	sockets  []io.Closer

	mu    sync.Mutex
	cache dns.Cache
}

func (p *peer) serve(at Port) error {
	name := at.Name
	zoneFile := at.ZoneFile
	at.Name = ""
	at.ZoneFile = ""
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.served[at]; s != nil {
		s.name.Store(&name)
		return nil
	}
	s := &server{port: at.Port, zoneFile: zoneFile, cache: dns.Cache{}}
	s.name.Store(&name)
	var err error
	switch at.Proto {
	case "tcp":
		err = s.listenStream("tcp", nil)
	case "sctp":
		err = errors.Join(s.listenStream("tcp4", makeSCTP), s.listenStream("tcp6", makeSCTP))
	case "udp":
		err = errors.Join(s.listenUDP("udp4"), s.listenUDP("udp6"))
	default:
		err = fmt.Errorf("protocol %q: allowed are tcp, udp, sctp", at.Proto)
	}
	if err != nil {
		s.closeSockets()
		return fmt.Errorf("serve %d/%s: %w", at.Port, at.Proto, err)
	}
	p.served[at] = s
	return nil
}

func (p *peer) stop(at Port) error {
	at.Name = ""
	at.ZoneFile = ""
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.served[at]; s != nil {
		s.closeSockets()
		delete(p.served, at)
	}
	return nil
}

func (s *server) closeSockets() {
	for _, c := range s.sockets {
		_ = c.Close()
	}
}

// answer returns the server's default response to a client's test message (question). The response is one line:
// AnswerMark, the token from the message, and an answerBody as JSON. src and dst are the message's source and
// destination addresses, which the response reports.
func (s *server) answer(question string, src, dst netip.Addr) []byte {
	token, _, _ := strings.Cut(strings.TrimPrefix(question, QuestionMark), " ")
	what, err := json.Marshal(answerBody{Name: *s.name.Load(), Port: s.port, Source: src.Unmap(), To: dst.Unmap()})
	if err != nil {
		what = []byte("{}")
	}
	return []byte(AnswerMark + token + " " + string(what) + "\n")
}

// listenStream opens a TCP socket on the server's port, and serves connections in the background. If convertSocket is
// not nil, it is called with the socket before the socket is bound. Pass makeSCTP to listen for SCTP instead of TCP.
func (s *server) listenStream(network string, convertSocket func(fd int) error) error {
	var config net.ListenConfig
	if convertSocket != nil {
		config.Control = func(_, _ string, rc syscall.RawConn) (err error) {
			outer := rc.Control(func(fd uintptr) { err = convertSocket(int(fd)) })
			return errors.Join(outer, err)
		}
	}
	l, err := config.Listen(context.Background(), network, fmt.Sprintf(":%d", s.port))
	if err != nil {
		return err
	}
	s.sockets = append(s.sockets, l)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go s.serveConn(c.(*net.TCPConn))
		}
	}()
	return nil
}

// serveConn serves one TCP or SCTP connection until the client closes it. It answers test messages, DNS queries and
// bulk transfers.
func (s *server) serveConn(c *net.TCPConn) {
	defer func() { _ = c.Close() }()
	source := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr()
	to := c.LocalAddr().(*net.TCPAddr).AddrPort().Addr()
	if a := localOfSCTP(c); a.IsValid() {
		to = a
	}
	r := bufio.NewReader(c)
	for {
		if isQuery(r) {
			if s.answerQuery(r, c) != nil {
				return
			}
			continue
		}
		line, err := r.ReadString('\n')
		if err != nil {
			return
		}
		if n, ok := strings.CutPrefix(line, transferPrefix); ok {
			line = receive(r, strings.TrimSpace(n)) + "\n"
			if _, err := io.WriteString(c, line); err != nil {
				return
			}
			continue
		}
		for _, piece := range s.replyPieces(strings.TrimSpace(line), source, to) {
			if _, err := c.Write(piece); err != nil {
				return
			}
		}
	}
}

// transferPrefix starts the header line of a bulk TCP transfer (see Client.Transfer). The rest of the line is the
// number of bytes that follow.
const transferPrefix = "transfer "

// receive reads the data of a bulk transfer from r. byteCount is the number of bytes to read, in decimal. receive
// returns the data's SHA-256 checksum in hex, or the text of an error.
func receive(r io.Reader, byteCount string) string {
	n, err := strconv.ParseInt(byteCount, 10, 64)
	if err != nil {
		return err.Error()
	}
	sum := sha256.New()
	if _, err := io.CopyN(sum, r, n); err != nil {
		return err.Error()
	}
	return hex.EncodeToString(sum.Sum(nil))
}

// maxDatagram is the size of a receive buffer that fits any datagram, in bytes.
const maxDatagram = 1 << 16

// listenUDP listens on the server's UDP port, and answers datagrams in the background. Each answer's source is the
// address that the datagram was sent to.
func (s *server) listenUDP(network string) error {
	pc, err := net.ListenPacket(network, fmt.Sprintf(":%d", s.port))
	if err != nil {
		if network == "udp6" && errors.Is(err, unix.EAFNOSUPPORT) {
			return nil // a kernel without IPv6
		}
		return err
	}
	c := pc.(*net.UDPConn)
	s.sockets = append(s.sockets, c)
	level := unix.IPPROTO_IP
	option := unix.IP_PKTINFO
	if network == "udp6" {
		level = unix.IPPROTO_IPV6
		option = unix.IPV6_RECVPKTINFO
	}
	if err := control(c, func(fd int) error { return unix.SetsockoptInt(fd, level, option, 1) }); err != nil {
		return err
	}
	go s.answerDatagrams(c)
	return nil
}

func (s *server) answerDatagrams(c *net.UDPConn) {
	b := make([]byte, maxDatagram)
	oob := make([]byte, 256)
	for {
		n, m, _, from, err := c.ReadMsgUDPAddrPort(b, oob)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // an ICMP error about an earlier answer
		}
		to, info := destination(oob[:m])
		if reply := s.answerFromZone(b[:n]); reply != nil {
			_, _, _ = c.WriteMsgUDPAddrPort(reply, info, from)
			continue
		}
		for _, piece := range s.replyPieces(string(b[:n]), from.Addr(), to) {
			_, _, _ = c.WriteMsgUDPAddrPort(piece, info, from)
		}
	}
}

// destination parses the control messages (oob) of a received datagram. It returns the datagram's destination address.
// It also returns a control message for the reply, which makes that address the reply's source.
func destination(oob []byte) (to netip.Addr, info []byte) {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return to, nil
	}
	for _, m := range messages {
		switch {
		case m.Header.Level == unix.IPPROTO_IP && m.Header.Type == unix.IP_PKTINFO && len(m.Data) >= 12:
			var a [4]byte
			copy(a[:], m.Data[8:12])
			return netip.AddrFrom4(a), unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: a})
		case m.Header.Level == unix.IPPROTO_IPV6 && m.Header.Type == unix.IPV6_PKTINFO && len(m.Data) >= 16:
			var a [16]byte
			copy(a[:], m.Data[:16])
			return netip.AddrFrom16(a), unix.PktInfo6(&unix.Inet6Pktinfo{Addr: a})
		}
	}
	return to, nil
}
