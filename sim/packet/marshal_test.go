package packet

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func frames() []*Packet {
	a := netip.MustParseAddr("10.0.0.1")
	b := netip.MustParseAddr("10.0.0.2")
	a6 := netip.MustParseAddr("fd00::1")
	b6 := netip.MustParseAddr("fd00::2")
	src := MAC{2, 0, 0, 0, 0, 1}
	dst := MAC{2, 0, 0, 0, 0, 2}
	var out []*Packet
	add := func(p Packet) {
		p.EthSrc = src
		p.EthDst = dst
		out = append(out, &p)
	}
	add(Packet{EthType: EthARP, ARPOp: 1, ARPSHA: src, ARPSPA: a, ARPTPA: b})
	for _, v6 := range []bool{false, true} {
		s := a
		d := b
		eth := EthIPv4
		icmp := ProtoICMP
		echo := ICMPEchoRequest
		unreachable := ICMPUnreachable
		if v6 {
			s = a6
			d = b6
			eth = EthIPv6
			icmp = ProtoICMPv6
			echo = ICMPv6EchoRequest
			unreachable = ICMPv6Unreachable
		}
		ip := Packet{EthType: eth, Src: s, Dst: d, TTL: 64, TOS: 0x28}
		tcp := ip
		tcp.Proto = ProtoTCP
		tcp.SrcPort = 40000
		tcp.DstPort = 80
		tcp.TCPFlags = SYN | ACK
		tcp.Seq = 7
		tcp.Ack = 9
		tcp.VLAN = 0x1005
		tcp.VLANPriority = 3
		add(tcp)
		udp := ip
		udp.Proto = ProtoUDP
		udp.SrcPort = 40000
		udp.DstPort = 53
		udp.Size = 1400
		add(udp)
		for _, frag := range []uint8{1, 3} {
			f := ip
			f.Proto = ProtoUDP
			f.Frag = frag
			if frag == 1 {
				f.SrcPort = 1
				f.DstPort = 2
			}
			add(f)
		}
		ping := ip
		ping.Proto = icmp
		ping.ICMPType = echo
		ping.ICMPID = 5
		ping.ICMPSeq = 6
		add(ping)
		sctp := ip
		sctp.Proto = ProtoSCTP
		sctp.SrcPort = 3
		sctp.DstPort = 4
		add(sctp)
		inner := tcp
		inner.VLAN = 0
		inner.VLANPriority = 0
		e := ip
		e.Proto = icmp
		e.ICMPType = unreachable
		e.ICMPCode = 3
		e.Inner = &inner
		add(e)
		if v6 {
			nd := ip
			nd.Proto = ProtoICMPv6
			nd.ICMPType = ICMPv6NeighAdvert
			nd.NDTarget = a6
			nd.NDTLL = src
			add(nd)
		}
	}
	return out
}

func TestMarshalRoundTrip(t *testing.T) {
	same := cmp.Comparer(func(a, b netip.Addr) bool { return a == b })
	for _, p := range frames() {
		b, err := Marshal(p)
		if err != nil {
			t.Fatal(err)
		}
		q, rest, err := Unmarshal(append(b, 1, 2, 3))
		if err != nil {
			t.Errorf("%s: %v", p, err)
			continue
		}
		if len(rest) != 3 {
			t.Errorf("%s: %d bytes after the end, want 3", p, len(rest))
		}
		want := p.Clone()
		for x, y := want, q; x != nil && y != nil; x, y = x.Inner, y.Inner {
			if x.Size == 0 {
				x.Size = y.Size // as small as possible
			}
		}
		if d := cmp.Diff(want, q, same); d != "" {
			t.Errorf("%s: %s", p, d)
		}
	}
}

func FuzzUnmarshal(f *testing.F) {
	for _, p := range frames() {
		b, err := Marshal(p)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, _, err := Unmarshal(b); err == nil {
			_ = p.String()
			_, _ = Marshal(p)
		}
	})
}
