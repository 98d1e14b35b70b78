//go:build linux

package netns

import (
	"net/netip"
	"testing"
)

// An address that is on two links is on the node until it has left both: as when an agent takes an Egress IP over that
// another one's device has.
func TestAddressOnTwoLinks(t *testing.T) {
	ip := netip.MustParseAddr("172.18.0.50")
	w := &wireChecker{addressSpans: map[string]map[netip.Addr]*addressSpan{"n1": {}}}
	for _, s := range []struct {
		link     int
		has, now bool
	}{{7, true, true}, {4, true, true}, {7, false, true}, {4, false, false}, {4, true, true}, {9, false, true}} {
		w.updateAddress("n1", ip, s.link, s.has)
		if now := w.hasAddress("n1", ip); now != s.now {
			t.Errorf("after link %d: has %t, the node has the address: %t, want %t", s.link, s.has, now, s.now)
		}
	}
}
