package state

import (
	"net/netip"
	"testing"
)

// A freed mark is reused only when no flow has it any more. An address whose allocation failed is then retried.
func TestFreedMarkIsNotReusedEarly(t *testing.T) {
	a := netip.MustParseAddr("172.18.1.1")
	b := netip.MustParseAddr("172.18.1.2")
	m := NewMarks(1)
	mark, err := m.Mark(a)
	if err != nil || mark != 1 {
		t.Fatalf("mark %d, %v, want 1", mark, err)
	}
	m.Free(a)
	m.Settled(func(uint16) bool { return true }) // the flow of a Pod could not be changed
	if mark, err := m.Mark(b); err == nil || len(m.retry) > 0 {
		t.Fatalf("%s got the mark %d while a flow has it, retry %t", b, mark, len(m.retry) > 0)
	}
	m.Settled(func(uint16) bool { return false })
	if ips := m.TakeRetry(); len(ips) != 1 || ips[0] != b {
		t.Fatalf("to ask again: %v, want %s", ips, b)
	}
	if mark, err := m.Mark(b); err != nil || mark != 1 || m.Cooling() {
		t.Fatalf("mark %d, %v, want 1", mark, err)
	}
}

// No other unit gets a freed group ID until the unit that freed it is realised. The two names have the same hash, so
// the second unit would otherwise get the ID of the first.
func TestFreedGroupIDIsNotReusedEarly(t *testing.T) {
	const first, second = "svcport/rfunat", "svcport/gxnpkl"
	g := NewGroups()
	id := g.ID(first, "cluster", 1)
	if fresh := NewGroups().ID(second, "cluster", 2); fresh != id {
		t.Fatalf("the ids are %d and %d: this test needs two names with one hash", id, fresh)
	}
	g.FreeUnit(first)
	g.Settled("svcport/other")
	if other := g.ID(second, "cluster", 2); other == id {
		t.Errorf("%s has the id that flows of %s may still use", second, first)
	}
	if again := g.ID(first, "cluster", 1); again != id {
		t.Errorf("%s has the id %d, and had %d", first, again, id)
	}
	g.FreeUnit(first)
	g.FreeUnit(second)
	g.Settled(first)
	if now := g.ID(second, "cluster", 2); now != id {
		t.Errorf("%s has the id %d, want %d: %s is realised", second, now, id, first)
	}
}
