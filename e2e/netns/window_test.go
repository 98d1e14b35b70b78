//go:build linux

package netns

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"towtank/e2e/machine/space"
	"towtank/lib/checksum"
)

// TestLoadReplyOutsideTheWindow has the endpoint of a Service send segments that are far outside the window of an open
// connection. If one reached the client with the endpoint's address, the client's reset would end the connection
// (Kubernetes issue 74839). The simulator's conntrack knows no windows, so this needs the kernel.
func TestLoadReplyOutsideTheWindow(t *testing.T) {
	bed := newTestbed(t)
	applyManifest(t, bed.cluster, "{apiVersion: v1, kind: Service, metadata: {name: one}, "+
		"spec: {clusterIP: 10.96.104.1, selector: {name: remote1}, ports: [{port: 80, targetPort: 9000}]}}")
	endpoint := netip.MustParseAddrPort("10.10.2.21:9000")
	marker := []byte("late")
	received := rawTCP(t, bed.hosts["client"])
	sender := rawTCP(t, bed.hosts["remote1"])
	conn := dialLoad(t, bed.hosts["client"], "10.96.104.1:80")
	client := conn.LocalAddr().(*net.TCPAddr).AddrPort()

	const segments, ack = 8, 0x10
	for i := range uint32(segments) {
		s := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, endpoint.Port()), client.Port())
		s = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(s, i<<29), 0)
		s = append(append(s, 5<<4, ack, 0xff, 0xff, 0, 0, 0, 0), marker...)
		sum := checksum.Pseudo(endpoint.Addr(), client.Addr().Unmap(), 6, len(s)).Add(s).Fold()
		binary.BigEndian.PutUint16(s[16:], sum)
		if _, err := sender.WriteTo(s, &net.IPAddr{IP: client.Addr().AsSlice()}); err != nil {
			t.Fatal(err)
		}
	}
	requestLoad(t, conn) // its reply comes after those segments
	requestLoad(t, conn)

	translated := 0
	b := make([]byte, 1500)
	_ = received.SetReadDeadline(time.Now().Add(time.Second)) // it fails only if the socket is closed
	for n, from, err := received.ReadFrom(b); err == nil; n, from, err = received.ReadFrom(b) {
		if from.String() == endpoint.Addr().String() {
			t.Errorf("the client has received a segment from %s, and not from the Service", from)
		} else if bytes.HasSuffix(b[:n], marker) {
			translated++
		}
	}
	t.Logf("%d of %d segments have arrived with the Service's address", translated, segments)
}

// rawTCP returns a socket that sends TCP segments, and receives a copy of all that come to a namespace.
func rawTCP(t *testing.T, s *space.Space) (c net.PacketConn) {
	t.Helper()
	err := s.Do(func() (err error) {
		c, err = net.ListenPacket("ip4:tcp", "0.0.0.0")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// dialLoad returns a connection to a server of serveLoad, which has replied once.
func dialLoad(t *testing.T, from *space.Space, to string) (c net.Conn) {
	t.Helper()
	err := from.Do(func() (err error) {
		c, err = net.DialTimeout("tcp4", to, waitTimeout)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	requestLoad(t, c)
	return c
}

func requestLoad(t *testing.T, c net.Conn) {
	t.Helper()
	err := c.SetDeadline(time.Now().Add(waitTimeout))
	if err == nil {
		_, err = c.Write([]byte{endOfRequest})
	}
	if err == nil {
		_, err = io.ReadFull(c, make([]byte, 4))
	}
	if err != nil {
		t.Fatalf("the connection from %s to %s: %v", c.LocalAddr(), c.RemoteAddr(), err)
	}
}
