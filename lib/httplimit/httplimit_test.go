package httplimit

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// pipeListener accepts in-memory connections. They all have the same client address, and work with synctest's fake
// clock.
type pipeListener chan net.Conn

func (p pipeListener) Accept() (net.Conn, error) {
	c, ok := <-p
	if !ok {
		return nil, net.ErrClosed
	}
	return c, nil
}
func (p pipeListener) Close() error   { close(p); return nil }
func (p pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// serve runs a test with a server that answers "ok".
func serve(t *testing.T, test func(dial func() net.Conn)) {
	synctest.Test(t, func(t *testing.T) {
		l := make(pipeListener)
		s := Server(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") }))
		go func() { _ = s.Serve(l) }()
		defer func() { _ = s.Close() }()
		test(func() net.Conn {
			ours, theirs := net.Pipe()
			l <- theirs
			return ours
		})
	})
}

// getsResponse sends one request on c, and reports whether the response is "ok".
func getsResponse(c net.Conn) bool {
	if _, err := io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		return false
	}
	r, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return false
	}
	b, err := io.ReadAll(r.Body)
	return err == nil && string(b) == "ok"
}

// A client can open PerClient connections but no more, and can open another after it closes one.
func TestConnectionsOfOneClient(t *testing.T) {
	serve(t, func(dial func() net.Conn) {
		var held []net.Conn
		for i := range PerClient {
			c := dial()
			if !getsResponse(c) {
				t.Fatalf("connection %d has no answer", i)
			}
			held = append(held, c)
		}
		if getsResponse(dial()) {
			t.Errorf("connection %d was answered", PerClient+1)
		}
		_ = held[0].Close()
		synctest.Wait()
		if !getsResponse(dial()) {
			t.Error("no answer, though one connection was closed")
		}
	})
}

// The server closes a connection that the client stalls, at whatever stage.
func TestConnectionsThatAreHeld(t *testing.T) {
	for what, request := range map[string]string{
		"says nothing":               "",
		"does not end the header":    "GET / HTTP/1.1\r\nHost: x\r\n",
		"does not send the body":     "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9999\r\n\r\n",
		"does not ask again":         "GET / HTTP/1.1\r\nHost: x\r\n\r\n",
		"does not read what it asks": "GET / HTTP/1.1\r\nHost: x\r\n\r\n",
	} {
		t.Run(what, func(t *testing.T) {
			serve(t, func(dial func() net.Conn) {
				c := dial()
				began := time.Now()
				if _, err := io.WriteString(c, request); err != nil {
					t.Fatal(err)
				}
				if what == "does not read what it asks" {
					time.Sleep(2 * timeout) // virtual
				}
				_, _ = io.Copy(io.Discard, c) // until the server closes
				if took := time.Since(began); took > 3*timeout {
					t.Errorf("the connection lasted %s", took)
				}
			})
		})
	}
}
