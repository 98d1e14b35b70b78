//go:build linux

package netns

import (
	"net/netip"
	"testing"
)

// An address on two links stays on the node until it has been removed from both. This happens when an agent takes over
// an Egress IP that is still on another agent's device.
func TestAddressOnTwoLinks(t *testing.T) {
	ip := netip.MustParseAddr("172.18.0.50")
	w := &wireChecker{addressSpans: map[string]map[netip.Addr]*addressSpan{"n1": {}}}
	for _, s := range []struct {
		link     int
		has, now bool
	}{{7, true, true}, {4, true, true}, {7, false, true}, {4, false, false}, {4, true, true}, {9, false, true}} {
		w.updateAddress("n1", ip, addressEntry{s.link, 32}, s.has)
		if now := w.hasAddress("n1", ip); now != s.now {
			t.Errorf("after link %d: has %t, the node has the address: %t, want %t", s.link, s.has, now, s.now)
		}
	}
}

func TestAddressChangesItsPrefixLength(t *testing.T) {
	w := &wireChecker{addressSpans: map[string]map[netip.Addr]*addressSpan{"n1": {}}}
	ip := netip.MustParseAddr("192.0.2.1")
	w.updateAddress("n1", ip, addressEntry{1, 24}, true)
	w.updateAddress("n1", ip, addressEntry{1, 25}, true)
	w.updateAddress("n1", ip, addressEntry{1, 24}, false)
	if !w.hasAddress("n1", ip) {
		t.Error("the address is gone with its former prefix length")
	}
}
