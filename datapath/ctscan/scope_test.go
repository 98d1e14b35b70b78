package ctscan

import (
	"net/netip"
	"testing"
)

func TestScopeContains(t *testing.T) {
	var s Scope
	for _, network := range []string{"10.10.2.0/24", "172.18.0.12/32", "fd00:10:2::/64"} {
		s.Add(netip.MustParsePrefix(network))
	}
	for address, want := range map[string]bool{
		"10.10.2.9": true, "10.10.3.9": false, "172.18.0.12": true, "172.18.0.13": false,
		"fd00:10:2::9": true, "fd00:10:3::9": false,
	} {
		if got := s.Contains(netip.MustParseAddr(address)); got != want {
			t.Errorf("%s: got %t, want %t", address, got, want)
		}
	}
}

// A routing daemon can change more routes than a Scope should store, and none of them may be lost.
func TestLargeScopeContainsEverything(t *testing.T) {
	var s Scope
	a := netip.MustParseAddr("198.18.0.0")
	for range maxNetworks + 2 {
		a = a.Next()
		s.Add(netip.PrefixFrom(a, 32))
	}
	if !s.IsEverything() || !s.Contains(a) || len(s.networks) > 0 {
		t.Errorf("got a list of %d networks, want the Scope of all addresses", len(s.networks))
	}
}
