//go:build linux

package peer

import (
	"io"
	"net"
	"testing"
)

func TestHTTPBodyWithAndWithoutHeaders(t *testing.T) {
	for _, headers := range []string{"", "Content-Type: text/plain\r\n"} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		go func() { // the client's result shows any error
			if c, err := l.Accept(); err == nil {
				_, _ = c.Read(make([]byte, 100))
				_, _ = io.WriteString(c, "HTTP/1.0 200 OK\r\n"+headers+"\r\n192.0.2.1")
				_ = c.Close()
			}
		}()
		port := l.Addr().(*net.TCPAddr).AddrPort().Port()
		got, err := startPeer(t).Dial(Flow{Proto: "tcp", To: loopback, Port: port, HTTP: true, Path: "/clientip"})
		if err != nil || got.Body != "192.0.2.1" {
			t.Errorf("headers %q: got %+v, %v", headers, got, err)
		}
	}
}
