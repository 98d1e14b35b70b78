package pipeline

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/pipeline/flowcache"
	of "towtank/datapath/openflow"
)

// Endpoints caches the DNAT flows and bucket actions of a Service port's endpoints between calls of Node.ServiceFlows.
// Each call is called a rendering. When one endpoint of an EndpointSlice changes, only that endpoint's flow is built.
// The other endpoints keep the flow objects that the datapath.Store already holds.
type Endpoints struct {
	// Shared, if set, caches the flows and groups that other agents in this process have built.
	Shared *flowcache.Cache

	cookie            uint64
	proto             uint8
	nextTable         uint8 // the result of Service.nextTable
	previous, current []endpoint
	// setPort is the action that loads lastPort, the port of the last bucket built. It is reused because all endpoints
	// usually have the same port.
	lastPort uint16
	setPort  of.Action
}

// endpoint is an entry of the Endpoints cache: the DNAT flow and the bucket actions of one Service endpoint in one
// OpenFlow group.
type endpoint struct {
	group   uint32
	backend netip.AddrPort
	flow    *of.Flow    // the DNAT flow; nil until it is built
	actions []of.Action // the actions of the endpoint's bucket
}

func (e *endpoint) compare(o endpoint) int {
	if c := cmp.Compare(e.group, o.group); c != 0 {
		return c
	}
	return e.backend.Compare(o.backend)
}

// begin prepares the cache for a new rendering of the Service port. The parameter n is the expected number of
// endpoints, counted over all groups. nextTable is the table in which packets continue after a group. The cached
// entries are discarded if the protocol or nextTable has changed.
func (e *Endpoints) begin(cookie uint64, proto, nextTable uint8, n int) {
	e.previous = e.current
	e.current = nil
	if e.proto != proto || e.nextTable != nextTable {
		e.previous = nil
	}
	e.cookie = cookie
	e.proto = proto
	e.nextTable = nextTable
	e.current = make([]endpoint, 0, n)
}

// end finishes the use of the cache by one call of Node.ServiceFlows. It discards the entries of the previous call, and
// sorts those of this call so that the next call can search them.
func (e *Endpoints) end() {
	e.previous = nil
	slices.SortFunc(e.current, func(a, b endpoint) int { return a.compare(b) })
}

// lookup returns the cached entry for the endpoint b in the given OpenFlow group. It searches the entries of the
// previous call of Node.ServiceFlows first, and then e.Shared. If neither has the endpoint, the returned entry has no
// flow and no actions.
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

// bucketActions returns the actions of the bucket for the endpoint b in the given OpenFlow group. It also appends the
// endpoint's cache entry to e.current.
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

// addDNATFlow adds the DNAT flow of the endpoint b to the list, and builds the flow only if it is not cached. The
// parameter i is the index in e.current of the entry that bucketActions has appended for this endpoint.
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
