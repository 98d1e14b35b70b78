package ovs_test

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/ovs"
	"towtank/datapath/ovsdb"
)

// serveUnix listens on the Unix socket path, and calls f with each connection.
func serveUnix(t *testing.T, path string, f func(net.Conn)) {
	t.Helper()
	_ = os.Remove(path)
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			f(c)
		}
	}()
}

// While ovs-vswitchd is down and the database is up, attempts to reconnect must not report unchanged ports, either then
// or afterwards. A port event can make the caller render every Service.
func TestReconnectAttemptsDoNotRepeatPortEvents(t *testing.T) {
	l := start(t)
	var ports []datapath.Object
	for _, text := range []string{"p1 type=dummy ofport_request=5", "p2 type=dummy ofport_request=6", "p3 type=none"} {
		p, err := ovsdb.ParsePort(text)
		if err != nil {
			t.Fatal(err)
		}
		ports = append(ports, p)
	}
	l.mustApply(datapath.StagePortAdd, put(ports...)...)
	known := func() map[string]uint32 {
		n := map[string]uint32{}
		for _, e := range l.ports {
			n[e.Name] = e.OFPort
		}
		return n
	}
	l.until("two ports", func() bool { n := known(); return n["p1"] == 5 && n["p2"] == 6 })
	if err := l.server.Kill(); err != nil {
		t.Fatal(err)
	}
	l.until("the disconnection", func() bool { return len(l.events) == 1 })
	reported := len(l.ports)
	var tries atomic.Int32
	hold := make(chan net.Conn, 10_000)
	serveUnix(t, l.server.Control(), func(c net.Conn) { hold <- c })
	serveUnix(t, l.server.OpenFlow("br-int"), func(c net.Conn) {
		tries.Add(1)
		_ = c.Close()
	})
	l.until("ten attempts", func() bool {
		l.Barrier(func(error) {}) // the loop has something to do
		return tries.Load() >= 10
	})
	if n := len(l.ports) - reported; n != 0 {
		t.Errorf("%d events of unchanged ports while vswitchd is down: %v", n, l.ports[reported:])
	}
	if err := l.server.StartAgain(); err != nil {
		t.Fatal(err)
	}
	l.until("the connection", func() bool { return len(l.events) == 2 })
	last := map[string]datapath.PortEvent{}
	for _, e := range l.ports {
		if e == last[e.Name] {
			t.Errorf("told again: %+v", e)
		}
		last[e.Name] = e
	}
	if n := known(); n["p1"] != 5 || n["p2"] != 6 {
		t.Errorf("ports %v", n)
	}
}

// A restarted switch has no flows, so the first attempts to reconnect must come much sooner than RetryEvery.
func TestConnectsAtOnceAfterARestart(t *testing.T) {
	server := start(t).server
	events := make(chan datapath.DisconnectEvent, 10)
	s, err := ovs.Connect(context.Background(), ovs.Config{
		Bridge: "br-int", Database: server.Database(), OpenFlow: server.OpenFlow("br-int"), Control: server.Control(),
		RetryEvery: time.Hour, Post: func(f func()) { f() },
		Disconnect: func(e datapath.DisconnectEvent) { events <- e },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := errors.Join(server.Kill(), server.StartAgain()); err != nil {
		t.Fatal(err)
	}
	for _, connected := range []bool{false, true} {
		select {
		case e := <-events:
			if e.Connected != connected || e.Restarted != connected {
				t.Errorf("%+v", e)
			}
		case <-time.After(time.Minute):
			t.Fatalf("no event that it is connected: %t", connected)
		}
	}
}

// After a reconnection, Open vSwitch refuses the first flow dump. The Switch must try again and report the connection,
// or the caller would wait forever.
//
//	Switch ──▶ proxy ──▶ ovs-vswitchd     connections 1 and 3 are forwarded; connection 2 gets errors
func TestConnectionThatRefusesTheFirstDump(t *testing.T) {
	l := start(t)
	l.Close()
	path := t.TempDir() + "/door"
	proxied := make(chan net.Conn, 10)
	n := 0
	serveUnix(t, path, func(c net.Conn) {
		far, err := net.Dial("unix", l.server.OpenFlow("br-int"))
		if err != nil {
			t.Error(err)
			return
		}
		n++
		go func() { _, _ = io.Copy(c, far); _ = c.Close() }()
		if n == 2 {
			go refuseRequests(c, far)
			return
		}
		go func() { _, _ = io.Copy(far, c); _ = far.Close() }()
		proxied <- c
	})
	l.cfg.OpenFlow = path
	sw, err := ovs.Connect(context.Background(), l.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer sw.Close()
	_ = (<-proxied).Close()
	l.until("the connection", func() bool { return len(l.events) > 0 && l.events[len(l.events)-1].Connected })
}

// refuseRequests forwards messages from c to far, but replies to multipart requests with an error.
func refuseRequests(c, far net.Conn) {
	const errorType, multipartRequest, badRequest = 1, 18, 1
	head := make([]byte, 8)
	for {
		if _, err := io.ReadFull(c, head); err != nil {
			_ = far.Close()
			return
		}
		rest := make([]byte, binary.BigEndian.Uint16(head[2:])-8)
		if _, err := io.ReadFull(c, rest); err != nil {
			return
		}
		if head[1] != multipartRequest {
			_, _ = far.Write(append(slices.Clone(head), rest...))
			continue
		}
		answer := append([]byte{head[0], errorType, 0, 12}, head[4:]...)
		_, _ = c.Write(append(answer, 0, badRequest, 0, 0))
	}
}
