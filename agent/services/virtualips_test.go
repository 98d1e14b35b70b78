package services

import (
	"net/netip"
	"testing"

	"towtank/agent/internal/reads"
)

// A Service may have more external addresses than there are stand-ins. Those that nobody has any more make room.
func TestMoreAddressesThanStandIns(t *testing.T) {
	g := &reads.Graph{}
	wanted := reads.NewTable[netip.Addr, []string](g)
	v := newVirtualIPs(g, wanted.Table)
	reads.Each(wanted.Table, netip.Addr.Compare, v.allocate)
	first := netip.MustParseAddr("198.18.0.0")
	last := first
	for range virtualIPsMost {
		wanted.Set(last, []string{"default/web"})
		last = last.Next()
	}
	wanted.Set(last, []string{"default/web"})
	if g.Settle(); v.of.Len() != virtualIPsMost || v.of.Has(last) {
		t.Fatalf("%d addresses have a stand-in, the one too many has %s", v.of.Len(), v.of.Get(last))
	}
	was := v.of.Get(first)
	wanted.Delete(first)
	if g.Settle(); v.of.Get(last) != was {
		t.Errorf("%s has %s, and %s is free", last, v.of.Get(last), was)
	}
}
