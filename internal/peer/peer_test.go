//go:build linux

package peer

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
)

// startPeer runs a peer in this process, and returns its Client.
func startPeer(t *testing.T) *Client {
	t.Helper()
	inR, inW := io.Pipe()
	outR, outW := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		ended <- Run(inR, outW)
		_ = outW.Close()
	}()
	t.Cleanup(func() {
		_ = inW.Close()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return NewClient(inW, outR)
}

// freePort returns an unused loopback port.
func freePort(t *testing.T, network string) uint16 {
	t.Helper()
	if network == "udp" {
		c, err := net.ListenPacket(network, "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
		return c.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	}
	l, err := net.Listen(network, "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	return l.Addr().(*net.TCPAddr).AddrPort().Port()
}

var loopback = netip.MustParseAddr("127.0.0.1")

func TestAnswerHasServerNameAndAddresses(t *testing.T) {
	for _, proto := range []string{"tcp", "udp"} {
		p := startPeer(t)
		port := Port{Proto: proto, Port: freePort(t, proto), Name: "web"}
		if err := p.Serve(port); err != nil {
			t.Fatal(err)
		}
		want := Result{Verdict: OK, Name: "web", Port: port.Port, Source: loopback, To: loopback}
		for _, size := range []int{0, 100, 1400} {
			got, err := p.Dial(Flow{Proto: proto, To: loopback, Port: port.Port, Size: size, Token: "1"})
			if err != nil || got != want {
				t.Errorf("%s of %d bytes: want %+v, got %+v, %v", proto, size, want, got, err)
			}
		}
		port.Name = "other"
		if err := p.Serve(port); err != nil {
			t.Fatal(err)
		}
		id, got, err := p.Open(Flow{Proto: proto, To: loopback, Port: port.Port, Token: "2"})
		if err != nil || got.Name != "other" || id == 0 {
			t.Errorf("%s after it was renamed: got %+v, %v", proto, got, err)
		}
		if got, err = p.Send(id, Flow{Token: "3"}); err != nil || got.Verdict != OK {
			t.Errorf("%s once more: got %+v, %v", proto, got, err)
		}
		if err := errors.Join(p.Close(id), p.Stop(port)); err != nil {
			t.Error(err)
		}
		if got, err = p.Dial(Flow{Proto: proto, To: loopback, Port: port.Port, Token: "4"}); err != nil ||
			got.Verdict != Reject {
			t.Errorf("%s to a port that is served no more: got %+v, %v", proto, got, err)
		}
	}
}

func TestTransfer(t *testing.T) {
	p := startPeer(t)
	port := Port{Proto: "tcp", Port: freePort(t, "tcp"), Name: "web"}
	if err := p.Serve(port); err != nil {
		t.Fatal(err)
	}
	sent, received, err := p.Transfer(Flow{Proto: "tcp", To: loopback, Port: port.Port}, 1<<20)
	if err != nil || sent != received || len(sent) != 64 {
		t.Errorf("sent %s, received %s, %v", sent, received, err)
	}
}

func TestWrongRequests(t *testing.T) {
	p := startPeer(t)
	if _, err := p.Dial(Flow{Proto: "xtp", To: loopback}); err == nil {
		t.Error("a protocol that is none: want an error")
	}
	if _, err := p.Send(77, Flow{}); err == nil {
		t.Error("a connection that is none: want an error")
	}
	if err := p.Serve(Port{Proto: "icmp"}); err == nil {
		t.Error("to serve icmp: want an error")
	}
}

// Flow.Finish detects a server that answers but does not close the connection.
func TestFinish(t *testing.T) {
	p := startPeer(t)
	port := Port{Proto: "tcp", Port: freePort(t, "tcp"), Name: "web"}
	if err := p.Serve(port); err != nil {
		t.Fatal(err)
	}
	flow := Flow{Proto: "tcp", To: loopback, Port: port.Port, SPort: freePort(t, "tcp"), Token: "1", Finish: true}
	for range 2 { // the port can be used again at once
		if got, err := p.Dial(flow); err != nil || got.Verdict != OK {
			t.Errorf("got %+v, %v", got, err)
		}
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	kept := make(chan net.Conn, 1)
	go func() {
		c, err := l.Accept()
		if err == nil {
			_, _ = io.WriteString(c, AnswerMark+"1 {}\n")
		}
		kept <- c
	}()
	flow.Port = l.Addr().(*net.TCPAddr).AddrPort().Port()
	flow.SPort = 0
	got, err := p.Dial(flow)
	if err != nil || got.Verdict != Unclosed || got.Note != "the server's FIN did not reach the client" {
		t.Errorf("a server that does not close: got %+v, %v", got, err)
	}
	if c := <-kept; c != nil {
		c.Close()
	}
}
