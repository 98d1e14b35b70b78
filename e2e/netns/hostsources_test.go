//go:build linux

package netns

import (
	"net/netip"
	"slices"
	"testing"

	"towtank/sim/packet"
)

func TestHostRuleJustifiesOnlyPacketsThatItMatches(t *testing.T) {
	pod, translated := netip.MustParseAddr("10.10.1.5"), netip.MustParseAddr("172.18.0.99")
	frame := &packet.Packet{Proto: packet.ProtoTCP, DstPort: 443}
	frame.SetIPs(translated, netip.MustParseAddr("203.0.113.7"))
	for match, want := range map[string]bool{
		"-s 10.10.0.0/16 -d 203.0.113.0/24 -o eth0 -p tcp": true,
		`-m comment --comment "for a partner"`:             true,
		"-s 10.11.0.0/16":                                  false,
		"! -d 203.0.113.7":                                 false,
		"-o eth1":                                          false,
		"-p tcp --dport 443":                               true,
		"-p tcp -m multiport --dports 80,400:500":          true,
		"-p tcp ! --dport 443":                             false,
		"-p tcp --sport 443":                               false,
		"-p udp":                                           false,
		"-m mark --mark 0x4000/0x4000":                     false,
	} {
		l := &egressSources{hostsByNode: map[string]hostSources{}}
		isJustified := func() bool {
			return slices.Contains(l.hostsByNode["n1"].plainSources(frame, pod, nil, exitDevice{}), translated)
		}
		rule := " POSTROUTING " + match + " -j SNAT --to-source " + translated.String()
		l.addHostNAT("n1", "iptables -t nat -A"+rule)
		if got := isJustified(); got != want {
			t.Errorf("%s: justified is %t, want %t", match, got, want)
		}
		l.addHostNAT("n1", "iptables -t nat -D"+rule)
		if isJustified() {
			t.Errorf("%s: the deleted rule still justifies its address", match)
		}
	}
}

func TestDeviceOfTheRouteDecidesTheSource(t *testing.T) {
	transport, vpn := netip.MustParseAddr("172.18.0.11"), netip.MustParseAddr("172.20.0.11")
	exit := exitDevice{name: "vpn0", addresses: []netip.Addr{vpn}, all: []netip.Addr{vpn}, commandEdges: 2}
	for edges, want := range map[int][]netip.Addr{2: {vpn}, 3: {transport, vpn}} {
		own := hostSources{commandEdges: edges}
		got := own.plainSources(&packet.Packet{}, netip.Addr{}, []netip.Addr{transport}, exit)
		if !slices.Equal(got, want) {
			t.Errorf("after %d starts and ends of commands: got %v, want %v", edges, got, want)
		}
	}
}
