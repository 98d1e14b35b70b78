package host

import (
	"net/netip"
	"testing"

	"towtank/sim/packet"
)

// A connected socket accepts only its own five-tuple. Linux refuses any other packet as if the port were closed.
func TestConnectedSocketAcceptsOnlyItsPeer(t *testing.T) {
	for _, proto := range []uint8{packet.ProtoTCP, packet.ProtoUDP} {
		w, client, node, _ := triangle(t)
		w.exec(client, "ip addr add 10.1.0.3/24 dev "+client.Links()[1].Name())
		received := 0
		done, err := client.Connect(proto, 7000, netip.MustParseAddrPort("10.1.0.1:8080"),
			func(in *packet.Packet) {
				if in.Payload == "reply" {
					received++
				}
			})
		if err != nil {
			t.Fatal(err)
		}
		send := func(from *Netns, source, destination string, payload string) {
			src := netip.MustParseAddrPort(source)
			dst := netip.MustParseAddrPort(destination)
			p := &packet.Packet{Proto: proto, Src: src.Addr(), Dst: dst.Addr(), SrcPort: src.Port(),
				DstPort: dst.Port(), Payload: payload}
			if proto == packet.ProtoTCP {
				p.TCPFlags = packet.ACK
			}
			if err := from.Send(p); err != nil {
				t.Fatal(err)
			}
		}
		send(client, "10.1.0.2:7000", "10.1.0.1:8080", "request")
		send(node, "10.1.0.1:8081", "10.1.0.2:7000", "reply")
		send(node, "10.1.0.1:8080", "10.1.0.3:7000", "reply")
		if received != 0 {
			t.Errorf("protocol %d: the socket has accepted %d packets of other connections", proto, received)
		}
		send(node, "10.1.0.1:8080", "10.1.0.2:7000", "reply")
		if received != 1 {
			t.Errorf("protocol %d: the socket has accepted %d packets of its peer, want 1", proto, received)
		}
		done()
	}
}
