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
	frame := &packet.Packet{Proto: packet.ProtoTCP}
	frame.SetIPs(translated, netip.MustParseAddr("203.0.113.7"))
	for match, want := range map[string]bool{
		"-s 10.10.0.0/16 -d 203.0.113.0/24 -o eth0 -p tcp": true,
		`-m comment --comment "for a partner"`:             true,
		"-s 10.11.0.0/16":                                  false,
		"! -d 203.0.113.7":                                 false,
		"-o eth1":                                          false,
		"-p udp":                                           false,
		"-m mark --mark 0x4000/0x4000":                     false,
	} {
		l := &egressSources{hostsByNode: map[string]hostSources{}}
		isJustified := func() bool {
			return slices.Contains(l.hostsByNode["n1"].plainSources(frame, pod, nil), translated)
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
