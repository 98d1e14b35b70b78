package pipeline

import (
	"net/netip"
	"testing"

	"towtank/agent/config"
	"towtank/datapath"
)

func TestEntriesForFormerVirtualAddresses(t *testing.T) {
	for _, c := range []struct {
		target         string
		hostRulesFirst bool
		want           bool
	}{
		{"169.254.0.252:30053", true, true},
		{"169.254.70.1:53", true, true},
		{"253.254.70.1:53", false, true},
		{"253.254.70.1:53", true, false},
		{"169.254.0.252:30053", false, false},
		{"169.254.20.10:53", true, false}, // NodeLocal DNSCache
		{"10.10.70.1:53", true, false},
	} {
		node := &Node{Cfg: &config.Config{HostRulesFirst: c.hostRulesFirst}}
		entry := datapath.ConntrackEntry{
			OrigDst: netip.MustParseAddrPort("192.0.2.1:53"), ReplySrc: netip.MustParseAddrPort(c.target),
		}
		if got := node.hasFormerTarget(entry); got != c.want {
			t.Errorf("%s with hostRulesFirst=%v: stale is %v, want %v", c.target, c.hostRulesFirst, got, c.want)
		}
	}
}
