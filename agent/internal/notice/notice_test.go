package notice

import (
	"net/netip"
	"slices"
	"testing"
	"time"
)

// The userspace datapath may miss the gratuitous ARP of an Egress IP's next holder. Nobody takes a node's own address.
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

// The former holder may still reply when a node first asks for an address that has moved.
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
