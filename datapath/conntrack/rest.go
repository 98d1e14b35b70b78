package conntrack

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Rest is the catch-all for a conntrack zone. It covers the connections for which no Destination exists. If Towtank
// translated such a connection, its Service is gone, and the entry is stale. TCP entries are not flushed.
type Rest struct {
	zone     uint16
	mark     uint32
	backends []netip.Prefix
}

// NewRest returns the Rest for zone. An entry counts as translated by Towtank if its ct_mark has any bit of mark, or if
// its reply source is in one of backends.
func NewRest(zone uint16, mark uint32, backends ...netip.Prefix) *Rest {
	return &Rest{zone: zone, mark: mark, backends: backends}
}

// Kind returns datapath.KindConntrack.
func (r *Rest) Kind() datapath.Kind { return datapath.KindConntrack }

// Key identifies r by its zone.
func (r *Rest) Key() datapath.Key { return datapath.RestKey(r.zone) }

// String returns zone=Z mark=M ours=PREFIX,… with the arguments of NewRest.
func (r *Rest) String() string {
	ours := make([]string, len(r.backends))
	for i, p := range r.backends {
		ours[i] = p.String()
	}
	return fmt.Sprintf("%s mark=0x%x ours=%s", r.Key().Name, r.mark, strings.Join(ours, ","))
}

// Zone returns the conntrack zone. Zone 0 is the host's.
func (r *Rest) Zone() uint16 { return r.zone }

// MadeByFlows returns false, because the host's iptables rules also translate destinations.
func (r *Rest) MadeByFlows() bool { return false }

// Outdated selects nothing, because each Destination flushes its own connections when it is deleted.
func (r *Rest) Outdated(datapath.Object) []datapath.Tuple { return nil }

// Ended selects nothing.
func (r *Rest) Ended() []datapath.Tuple { return nil }

// Allows reports whether e is a TCP entry or was not translated by Towtank.
func (r *Rest) Allows(e datapath.ConntrackEntry) bool {
	from := e.ReplySrc.Addr()
	ours := e.Mark&r.mark != 0 || slices.ContainsFunc(r.backends, func(p netip.Prefix) bool { return p.Contains(from) })
	return !ours || e.Proto == openflow.ProtoTCP
}
