package packetin_test

import (
	"net/netip"
	"testing"

	"towtank/agent/packetin"
	"towtank/sim/packet"
)

// For the first fragment of a datagram, Fragment returns an empty datagram with the same addresses and ports. Later
// fragments lack the ports, so it returns none for them.
func TestFragment(t *testing.T) {
	for _, ends := range [][2]string{{"10.0.0.1:1000", "10.96.0.2:53"}, {"[fd00::1]:1000", "[fd00:96::2]:53"}} {
		from := netip.MustParseAddrPort(ends[0])
		to := netip.MustParseAddrPort(ends[1])
		p := &packet.Packet{
			EthSrc: packet.MAC{2, 1}, EthDst: packet.MAC{2, 2},
			Proto: packet.ProtoUDP, TTL: 64, Size: 1400, SrcPort: from.Port(), DstPort: to.Port(),
		}
		p.SetIPs(from.Addr(), to.Addr())
		whole, err := packet.Marshal(p)
		if err != nil {
			t.Fatal(err)
		}
		if _, is := packetin.Fragment(whole); is {
			t.Errorf("%s is no fragment", p)
		}
		parts := packet.Fragments(whole, 7)
		opener, is := packetin.Fragment(parts[0])
		if !is {
			t.Fatalf("%s: the first fragment is none", p)
		}
		want := p.Clone()
		want.Size = 0
		if b, _ := packet.Marshal(want); string(b) != string(opener) {
			t.Errorf("for %s stands\n%x, want\n%x", p, opener, b)
		}
		if opener, is := packetin.Fragment(parts[1]); !is || opener != nil {
			t.Errorf("%s: for the last fragment stands %x", p, opener)
		}
		for _, f := range parts {
			if packetin.Refuse(f, [6]byte{}) != nil {
				t.Errorf("%s: a fragment is refused", p)
			}
			for n := range f {
				packetin.Fragment(f[:n]) // must not panic
			}
		}
	}
}
