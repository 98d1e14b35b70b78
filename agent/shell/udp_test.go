package shell

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
)

func listenForTest(t *testing.T, ip netip.Addr) (*udpSocket, netip.AddrPort) {
	s, err := listenUDP(netip.AddrPortFrom(ip, 0), 1<<16)
	if err != nil && ip.Is6() {
		t.Skip("this machine has no IPv6:", err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s, s.conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

func TestSocket(t *testing.T) {
	for _, ip := range []string{"127.0.0.1", "::1"} {
		t.Run(ip, func(t *testing.T) {
			client, clientAddress := listenForTest(t, netip.MustParseAddr(ip))
			server, serverAddress := listenForTest(t, netip.MustParseAddr(ip))
			buffer := make([]byte, 1<<16)
			for _, text := range []string{"ping", "", strings.Repeat("x", 9000)} {
				if err := client.Send([]byte(text), serverAddress); err != nil {
					t.Fatal(err)
				}
				n, from, err := server.Receive(buffer)
				if err != nil || from != clientAddress || string(buffer[:n]) != text {
					t.Errorf("sent %d bytes from %s, got %d from %s: %v", len(text), clientAddress, n, from, err)
				}
			}
			var failure *net.OpError
			err := client.Send(buffer, serverAddress)
			if !errors.As(err, &failure) || failure.Op != "write" || !strings.HasPrefix(failure.Net, "udp") {
				t.Errorf("an oversized packet: got %v, want a write error", err)
			}
			go func() { _ = server.Close() }()
			if _, _, err := server.Receive(buffer); !errors.Is(err, net.ErrClosed) {
				t.Errorf("after Close: got %v, want net.ErrClosed", err)
			}
		})
	}
}
