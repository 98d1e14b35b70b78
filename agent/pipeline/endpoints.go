package pipeline

import (
	"cmp"
	"net/netip"
	"slices"

	of "towtank/datapath/openflow"
	"towtank/internal/plugin/flowcache"
)

// Endpoints are what was made of the endpoints of a Service port when it was rendered last. One that is still there
// is not made anew: an EndpointSlice that changes by one endpoint costs one endpoint, and what the Store holds of
// the others stays the same objects.
type Endpoints struct {
	// Shared, if set, has what other agents of this process have made.
	Shared *flowcache.Cache

	cookie            uint64
	proto             uint8
	nextTable         uint8 // the table of nextTable
	previous, current []endpoint
	// lastPort is the last one that a bucket was made for, and setPort the action: most often all have one.
	lastPort uint16
	setPort  of.Action
}

// endpoint is one endpoint in one group.
type endpoint struct {
	group   uint32
	backend netip.AddrPort
	flow    *of.Flow    // its translation; nil until it is made
	actions []of.Action // of its bucket
}

func (e *endpoint) compare(o endpoint) int {
	if c := cmp.Compare(e.group, o.group); c != 0 {
		return c
	}
	return e.backend.Compare(o.backend)
}

// begin starts a rendering. What does not depend on the endpoint alone makes the old ones useless.
// n is how many there are now, in all groups.
func (e *Endpoints) begin(cookie uint64, proto, next uint8, n int) {
	e.previous = e.current
	e.current = nil
	if e.proto != proto || e.nextTable != next {
		e.previous = nil
	}
	e.cookie = cookie
	e.proto = proto
	e.nextTable = next
	e.current = make([]endpoint, 0, n)
}

// end ends a rendering.
func (e *Endpoints) end() {
	e.previous = nil
	slices.SortFunc(e.current, func(a, b endpoint) int { return a.compare(b) })
}

// lookup returns what was made of an endpoint before; nothing, if it is new.
func (e *Endpoints) lookup(group uint32, b Backend) endpoint {
	want := endpoint{group: group, backend: b.AddrPort}
	if i, ok := slices.BinarySearchFunc(e.previous, want, func(x, y endpoint) int { return x.compare(y) }); ok {
		return e.previous[i]
	}
	shared := e.Shared.Get(e.key(&want))
	want.flow = shared.Flow
	want.actions = shared.Actions
	return want
}

func (e *Endpoints) key(x *endpoint) flowcache.Key {
	return flowcache.Key{Cookie: e.cookie, Group: x.group, Proto: e.proto, NextTable: e.nextTable, Backend: x.backend}
}

// bucketActions returns the actions of an endpoint's bucket.
func (e *Endpoints) bucketActions(s *Service, group uint32, b Backend) []of.Action {
	x := e.lookup(group, b)
	if x.actions == nil {
		if e.setPort == nil || e.lastPort != b.Port() {
			e.lastPort, e.setPort = b.Port(), regPort.Set(uint64(b.Port()))
		}
		x.actions = []of.Action{s.regEndpoint().SetAddr(b.Addr()), e.setPort, of.Resubmit(e.nextTable)}
	}
	e.current = append(e.current, x)
	return x.actions
}

// addDNATFlow adds the translation of the i-th endpoint whose bucket was made in this rendering.
func (e *Endpoints) addDNATFlow(l *List, s *Service, cookie uint64, i int, b Backend) {
	x := &e.current[i]
	if x.flow != nil {
		l.objects = append(l.objects, x.flow)
		return
	}
	f, err := s.dnatFlow(cookie, uint64(x.group), b)
	x.flow = f
	e.Shared.Put(e.key(x), flowcache.Endpoint{Flow: f, Actions: x.actions})
	Add(l, f, err)
}
