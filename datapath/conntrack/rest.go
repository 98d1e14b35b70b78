package conntrack

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Rest is the catch-all datapath.Connections object of a conntrack zone. It covers the connections for which no
// Destination exists. If Towtank translated such a connection, the connection's Service is gone, and its entry is
// stale. TCP entries are not flushed.
type Rest struct {
	zone     uint16
	mark     uint32
	backends []netip.Prefix
}

// NewRest returns the catch-all object for a conntrack zone, which covers the connections that have no Destination. The
// object treats an entry as translated by Towtank if its ct_mark has a bit of markMask, or if its reply source is in
// one of backendPrefixes.
func NewRest(zone uint16, markMask uint32, backendPrefixes ...netip.Prefix) *Rest {
	return &Rest{zone: zone, mark: markMask, backends: backendPrefixes}
}

// Kind returns datapath.KindConntrack.
func (r *Rest) Kind() datapath.Kind { return datapath.KindConntrack }

// Key identifies r by its zone.
func (r *Rest) Key() datapath.Key { return datapath.RestKey(r.zone) }

// String returns the canonical text, "zone=Z mark=M ours=PREFIX,…". The mark and the prefixes are the arguments of
// NewRest.
func (r *Rest) String() string {
	ours := make([]string, len(r.backends))
	for i, p := range r.backends {
		ours[i] = p.String()
	}
	return fmt.Sprintf("%s mark=0x%x ours=%s", r.Key().Name, r.mark, strings.Join(ours, ","))
}

// Zone returns the conntrack zone. Zone 0 is the host's.
func (r *Rest) Zone() uint16 { return r.zone }

// MadeByFlows returns false: OpenFlow flows alone do not decide which conntrack entries are created, because the host's
// iptables rules also translate destinations.
func (r *Rest) MadeByFlows() bool { return false }

// Outdated returns no tuples to flush, because the connections of a removed Service are flushed when its Destination is
// deleted.
func (r *Rest) Outdated(datapath.Object) []datapath.Tuple { return nil }

// Ended returns nil: no conntrack entries are flushed when a Rest is deleted.
func (r *Rest) Ended() []datapath.Tuple { return nil }

// Allows reports whether the conntrack entry e may stay. That is true for TCP entries, and for entries that Towtank did
// not translate.
func (r *Rest) Allows(e datapath.ConntrackEntry) bool {
	from := e.ReplySrc.Addr()
	ours := e.Mark&r.mark != 0 || slices.ContainsFunc(r.backends, func(p netip.Prefix) bool { return p.Contains(from) })
	return !ours || e.Proto == openflow.ProtoTCP
}
