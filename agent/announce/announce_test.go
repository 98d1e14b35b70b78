package announce

import (
	"net/netip"
	"slices"
	"testing"
	"time"
)

// When a node is lost, its Egress IP is resolved again, because the userspace datapath may miss the gratuitous ARP of
// the next holder. The node's own address is not resolved again, because no other node takes it.
func TestResolvingWhenANodeIsLost(t *testing.T) {
	was := TunnelNeighbour{IP: netip.MustParseAddr("192.0.2.1"), Node: "n1"}
	for contested, want := range map[bool][]time.Duration{true: {releaseDelay}, false: nil} {
		is := was
		is.Away = true
		is.Contested = contested
		if got := is.Plan(was); !slices.Equal(got, want) {
			t.Errorf("%s: resolved after %v, want %v", is, got, want)
		}
	}
}

// An address that has moved is resolved twice, because the previous holder may still reply to the first request.
func TestResolvingAnAddressThatHasMoved(t *testing.T) {
	for term, want := range map[uint64][]time.Duration{1: {0}, 2: {0, releaseDelay}} {
		is := TunnelNeighbour{IP: netip.MustParseAddr("192.0.2.1"), Node: "n1", Term: term}
		if got := is.Plan(nil); !slices.Equal(got, want) {
			t.Errorf("%s: resolved after %v, want %v", is, got, want)
		}
	}
}

func TestResolvingWhenOnlyTheStatusShowsAMove(t *testing.T) {
	was := TunnelNeighbour{IP: netip.MustParseAddr("192.0.2.1"), Node: "n1", Term: 1}
	is := was
	is.Successor = "n2"
	if got, want := is.Plan(was), []time.Duration{0, releaseDelay}; !slices.Equal(got, want) {
		t.Errorf("%s: resolved after %v, want %v", is, got, want)
	}
}
