//go:build linux

package peer

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// conn is a client's open TCP or SCTP connection, or its connected UDP socket.
type conn struct {
	mu          sync.Mutex // allows one exchange at a time
	flow        Flow
	net         net.Conn
	lines       *bufio.Reader // nil for UDP
	resetResult *Result       // set once the connection is reset; later sends return it
}

// dial connects to the destination of flow f, exchanges one message, and returns the open connection and the outcome.
// The connection is nil for ICMP, and if connecting failed. Network failures are reported in the Result. The error is
// only for local problems, such as an unknown protocol.
func dial(f *Flow) (c *conn, r Result, err error) {
	if f.Proto == "icmp" {
		r, err = echo(f)
		return nil, r, err
	}
	if !isStream(f.Proto) && f.Proto != "udp" {
		return nil, r, fmt.Errorf("protocol %q: allowed are tcp, udp, sctp, icmp", f.Proto)
	}
	nc, err := connect(f)
	if err != nil {
		r, err = classifyError(err)
		return nil, r, err
	}
	c = &conn{flow: *f, net: nc}
	if isStream(f.Proto) {
		c.lines = bufio.NewReader(nc)
	}
	if f.ConnectOnly && isStream(f.Proto) {
		return c, Result{Verdict: OK, To: f.To, Port: f.Port}, nil
	}
	if f.HTTP {
		return c, c.httpGet(), nil
	}
	if f.Reply != nil {
		return c, c.requestReply(), nil
	}
	return c, c.send(f), nil
}

func connect(f *Flow) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), AnswerWithin)
	defer cancel()
	d := net.Dialer{KeepAlive: -1, Control: func(_, _ string, rc syscall.RawConn) error {
		var err error
		if e := rc.Control(func(fd uintptr) { err = setSocketOptions(int(fd), f) }); e != nil {
			return e
		}
		return err
	}}
	local := netip.IPv4Unspecified()
	if f.To.Is6() {
		local = netip.IPv6Unspecified()
	}
	network := f.Proto
	if at := netip.AddrPortFrom(local, f.SPort); isStream(f.Proto) {
		network, d.LocalAddr = "tcp", net.TCPAddrFromAddrPort(at)
	} else {
		d.LocalAddr = net.UDPAddrFromAddrPort(at)
	}
	return d.DialContext(ctx, network, netip.AddrPortFrom(f.To, f.Port).String())
}

// setSocketOptions configures a client's socket for f before it connects. Unless f.DF is set, the sender fragments
// large UDP packets.
func setSocketOptions(fd int, f *Flow) error {
	if f.Proto == "sctp" {
		if err := makeSCTP(fd); err != nil {
			return err
		}
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return err
	}
	if err := setMark(fd, f); err != nil {
		return err
	}
	if isStream(f.Proto) {
		// Closing sends an RST, so the source port can be reused immediately, as in the simulator.
		return unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	}
	return setPMTUDiscovery(fd, f)
}

func setMark(fd int, f *Flow) error {
	if f.Mark == 0 {
		return nil
	}
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, f.Mark)
}

func setPMTUDiscovery(fd int, f *Flow) error {
	mode := unix.IP_PMTUDISC_DONT
	if f.DF {
		mode = unix.IP_PMTUDISC_PROBE
	}
	if f.To.Is6() {
		if !f.DF {
			mode = unix.IPV6_PMTUDISC_DONT
		}
		return unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, mode)
	}
	return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, mode)
}

// control calls f with the file descriptor of the socket c.
func control(c syscall.Conn, f func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	if err := raw.Control(func(fd uintptr) { inner = f(int(fd)) }); err != nil {
		return err
	}
	return inner
}

// classifyError converts a socket error to a Result with the verdict Drop or Reject. It returns the error itself if the
// cause is local, such as a source port in use.
func classifyError(err error) (Result, error) {
	var timeout net.Error
	var call *os.SyscallError
	switch {
	case errors.As(err, &call) && call.Syscall == "connect" && errors.Is(err, syscall.EINVAL): // a blackhole route
		return Result{Verdict: Drop, Note: err.Error()}, nil
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return Result{Verdict: Reject, Reset: errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE),
			Note: err.Error()}, nil
	case errors.Is(err, syscall.EADDRINUSE), errors.Is(err, syscall.EINVAL), errors.Is(err, syscall.EACCES):
		return Result{}, err
	case errors.As(err, &timeout) && timeout.Timeout():
		return Result{Verdict: Drop}, nil
	}
	// No route, no neighbour, a packet too big for the link, or a connection closed by the other end.
	return Result{Verdict: Drop, Note: err.Error()}, nil
}

// Header lengths in bytes, without options.
const (
	header4   = 20
	header6   = 40
	headerTCP = 20
	headerUDP = 8
)

// padded returns the given text as a payload, with dots appended so that the TCP, UDP or ICMP packet with this payload
// is f.Size bytes long. That size includes the IP header. padded never shortens the text.
func padded(f *Flow, text string) []byte {
	header := header4
	if f.To.Is6() {
		header = header6
	}
	if f.Proto == "tcp" {
		header += headerTCP
	} else {
		header += headerUDP // ICMP echo has as many
	}
	b := []byte(text)
	if missing := f.Size - header - len(b); missing > 0 {
		b = append(b, bytes.Repeat([]byte{'.'}, missing)...)
	}
	return b
}

// send sends one test message on the connection, and waits for the answer that has the same token. The flow f supplies
// the message's size, Don't Fragment flag and token.
func (c *conn) send(f *Flow) Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.resetResult != nil {
		return *c.resetResult
	}
	c.flow.Size = f.Size
	c.flow.DF = f.DF
	if c.flow.Proto == "udp" {
		setOptions := func(fd int) error { return setPMTUDiscovery(fd, &c.flow) }
		if err := control(c.net.(*net.UDPConn), setOptions); err != nil {
			return Result{Verdict: Drop, Note: err.Error()}
		}
	}
	question := padded(&c.flow, QuestionMark+f.Token+" ")
	if isStream(c.flow.Proto) {
		question[len(question)-1] = '\n'
	}
	_ = c.net.SetDeadline(time.Now().Add(AnswerWithin))
	if _, err := c.net.Write(question); err != nil {
		return c.failureResult(err)
	}
	for {
		text, err := c.read()
		if err != nil {
			return c.failureResult(err)
		}
		rest, mine := strings.CutPrefix(text, AnswerMark+f.Token+" ")
		if !mine {
			continue // a late answer to an earlier question
		}
		var s answerBody
		if err := json.Unmarshal([]byte(rest), &s); err != nil {
			return Result{Verdict: Drop, Note: "the answer cannot be read: " + err.Error()}
		}
		return Result{Verdict: OK, Name: s.Name, Port: s.Port, Source: s.Source, To: s.To}
	}
}

func (c *conn) read() (string, error) {
	if c.lines != nil {
		return c.lines.ReadString('\n')
	}
	b := make([]byte, maxDatagram)
	n, err := c.net.Read(b)
	return string(b[:n]), err
}

// failureResult converts an error on an open connection to a Result. It remembers a reset, so that later sends fail in
// the same way.
func (c *conn) failureResult(err error) Result {
	r, other := classifyError(err)
	if other != nil {
		r = Result{Verdict: Drop, Note: other.Error()}
	}
	if errors.Is(err, io.EOF) {
		r = Result{Verdict: Reject, Reset: true, Note: "the other end closed it"}
	}
	if r.Reset {
		c.resetResult = &r
	}
	return r
}

// httpGet sends an HTTP GET request on the connection. The Result has the response's status code, and also its body if
// Flow.Path is set.
func (c *conn) httpGet() Result {
	_ = c.net.SetDeadline(time.Now().Add(AnswerWithin))
	if _, err := fmt.Fprintf(c.net, "GET %s HTTP/1.0\r\n\r\n", cmp.Or(c.flow.Path, "/healthz")); err != nil {
		return c.failureResult(err)
	}
	text, err := c.read()
	if err != nil {
		return c.failureResult(err)
	}
	r := Result{Verdict: OK, To: c.flow.To, Port: c.flow.Port}
	if _, err := fmt.Sscanf(text, "HTTP/1.%1d %d", new(int), &r.HTTP); err != nil {
		r.Note = "not an answer of HTTP: " + text
	}
	if c.flow.Path != "" {
		rest, _ := io.ReadAll(io.LimitReader(c.lines, maxBody)) // a partial body is still useful
		// If there are no headers, the empty line follows the end of the status line, which is already read.
		_, r.Body, _ = strings.Cut("\r\n"+string(rest), "\r\n\r\n")
	}
	return r
}

// maxBody is the maximum number of bytes that are read from an HTTP response after its status line.
const maxBody = 1 << 12

func (c *conn) close() { _ = c.net.Close() }

// finish closes the client's side of a TCP connection with a FIN, and waits for the server's FIN. It returns "" on
// success, or a message that says which FIN was lost or refused.
func (c *conn) finish() string {
	tcp := c.net.(*net.TCPConn)
	_ = tcp.SetDeadline(time.Now().Add(AnswerWithin))
	err := tcp.CloseWrite()
	if err == nil {
		_, err = io.Copy(io.Discard, c.lines)
	}
	switch {
	case err == nil:
		return ""
	case !errors.Is(err, os.ErrDeadlineExceeded):
		return "the client's FIN was refused"
	}
	var info *unix.TCPInfo
	err = control(tcp, func(fd int) (err error) {
		info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err
	})
	if err == nil && info.State == unix.BPF_TCP_FIN_WAIT2 {
		return "the server's FIN did not reach the client"
	}
	// The server's FIN carries the ACK of the client's FIN, so the client cannot always tell which was lost.
	return "the client's FIN was not acknowledged"
}

// transferTimeout limits the duration of one bulk TCP transfer (see Client.Transfer).
const transferTimeout = 2 * time.Minute

// transfer sends the given number of random bytes on a new connection to the destination of flow f. It returns the
// SHA-256 checksum of the sent bytes, and the checksum that the server computed.
func transfer(f *Flow, count int64) (sent, received string, err error) {
	nc, err := connect(f)
	if err != nil {
		return "", "", err
	}
	defer func() { _ = nc.Close() }()
	_ = nc.SetDeadline(time.Now().Add(transferTimeout))
	if _, err := fmt.Fprintf(nc, "%s%d\n", transferPrefix, count); err != nil {
		return "", "", err
	}
	sum := sha256.New()
	if _, err := io.CopyN(io.MultiWriter(nc, sum), rand.Reader, count); err != nil {
		return "", "", err
	}
	line, err := bufio.NewReader(nc).ReadString('\n')
	return hex.EncodeToString(sum.Sum(nil)), strings.TrimSpace(line), err
}
