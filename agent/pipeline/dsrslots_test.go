package pipeline

import (
	"net/netip"
	"slices"
	"testing"
)

func numberedBackends(n int) (backends []Backend) {
	for i := range n {
		address := netip.AddrFrom4([4]byte{10, 10, byte(i / 3), byte(2 + i%3)})
		backends = append(backends, Backend{AddrPort: netip.AddrPortFrom(address, 8080)})
	}
	return backends
}

// slotOwners returns the index of each slot's backend, for n backends. It fails unless each slot is in exactly one
// block.
func slotOwners(t *testing.T, n int) []int {
	t.Helper()
	owners := slices.Repeat([]int{-1}, slotCount(n))
	for _, block := range assignSlots(numberedBackends(n)) {
		for slot := block.first; slot < len(owners); slot += block.stride {
			if owners[slot] >= 0 {
				t.Fatalf("%d endpoints: slot %d is in two blocks", n, slot)
			}
			owners[slot] = block.backend
		}
	}
	if slot := slices.Index(owners, -1); slot >= 0 {
		t.Fatalf("%d endpoints: slot %d is in no block", n, slot)
	}
	return owners
}

// The shares of the endpoints differ by at most a tenth, even for a single client. The address bits cost hardly more
// flows, and therefore upcalls, than one flow for each slot would.
func TestSlotBlocksAreEvenAndFew(t *testing.T) {
	for n := 1; n <= maxSlottedEndpoints; n++ {
		shares := make([]int, n)
		for _, backend := range slotOwners(t, n) {
			shares[backend]++
		}
		if 10*slices.Max(shares) > 11*slices.Min(shares) {
			t.Errorf("%d endpoints get %d to %d slots", n, slices.Min(shares), slices.Max(shares))
		}
		if flows := addressClasses * len(assignSlots(numberedBackends(n))); 10*flows > 11*slotCount(n) {
			t.Errorf("%d endpoints need %d flows for %d slots", n, flows, slotCount(n))
		}
	}
}

// A connection that its first node has forgotten takes a detour if its slot has moved.
func TestMostSlotsKeepTheirBackend(t *testing.T) {
	for _, n := range []int{10, 20, 40, 100} {
		before := slotOwners(t, n)
		after := slotOwners(t, n+1)
		moved := 0
		for slot := range before {
			if before[slot] != after[slot] {
				moved++
			}
		}
		if 3*moved > len(before) {
			t.Errorf("adding an endpoint to %d moved %d of %d slots", n, moved, len(before))
		}
	}
}
