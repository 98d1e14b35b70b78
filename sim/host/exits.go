package host

import (
	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/host"
)

// Exits returns the device by which the namespace forwards the requests of the conntrack entry e, if they arrive on the
// link ingress. It returns nil if there is no route.
func (n *Netns) Exits(e datapath.ConntrackEntry, ingress string) []string {
	r, err := n.lookup(flow{dst: e.ReplySrc.Addr(), src: e.OrigSrc.Addr(), mark: e.Mark, iif: ingress})
	if err != nil || r.link == nil {
		return nil
	}
	return []string{r.link.name}
}

// noteRoute records for emitRouteChanges that the route r was added or deleted.
func (st *ipState) noteRoute(r host.Route) {
	if ctscan.CanMoveFlows(r) {
		st.changedRoutes.Add(r.Dst)
	}
}

// emitRouteChanges sends a ctscan.RoutesEvent if other software has changed routes or rules since the last one.
func (n *Netns) emitRouteChanges() {
	var e ctscan.RoutesEvent
	for _, st := range n.ip {
		e.Scope.AddAll(st.changedRoutes)
		st.changedRoutes = ctscan.Scope{}
	}
	if !e.Scope.IsEmpty() {
		n.emitEvent(e)
	}
}

// translator describes the rule that has translated the source of a conntrack entry.
type translator struct {
	// Foreign is set for a rule of other software.
	Foreign bool
	// MasqueradedOn is the device for which a MASQUERADE rule has chosen the address, or "" for another rule. Linux
	// deletes such an entry when one of its requests leaves by another device.
	MasqueradedOn string
}

// TranslatorOf returns the rule that has translated the source of the entry e, which must come from DumpConntrack.
func (n *Netns) TranslatorOf(e datapath.ConntrackEntry) translator {
	for _, c := range n.ct.live(n.now()) {
		if c.entry() == e {
			return translator{Foreign: c.foreignSNAT, MasqueradedOn: linkName(c.masqueradeLink)}
		}
	}
	return translator{}
}
