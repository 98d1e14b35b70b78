//go:build linux

package linux

import (
	"net/netip"
	"syscall"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath/ctscan"
	"towtank/datapath/host"
)

// noteRouteChange calls routesChanged if the netlink message m adds or deletes a route or a policy rule of other
// software.
func (h *Host) noteRouteChange(m syscall.NetlinkMessage) {
	const addressFamily, prefixLength, table, protocol, flags = 0, 1, 4, 5, 8 // in struct rtmsg
	if len(m.Data) < rtnlHeaderLen {
		return
	}
	attrs := m.Data[rtnlHeaderLen:]
	switch m.Header.Type {
	case unix.RTM_NEWRULE, unix.RTM_DELRULE:
		if p := attribute(attrs, nl.FRA_PROTOCOL); len(p) != 1 || p[0] != host.ProtoTowtank {
			h.routesChanged(ctscan.Everything())
		}
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		dst, ok := netip.AddrFromSlice(attribute(attrs, unix.RTA_DST))
		switch {
		case ok:
		case m.Data[addressFamily] == unix.AF_INET6:
			dst = netip.IPv6Unspecified()
		default:
			dst = netip.IPv4Unspecified()
		}
		route := host.Route{
			Dst: netip.PrefixFrom(dst, int(m.Data[prefixLength])), Table: uint32(m.Data[table]), Proto: m.Data[protocol],
		}
		isCached := nl.NativeEndian().Uint32(m.Data[flags:])&unix.RTM_F_CLONED != 0 // such as a path MTU
		if ctscan.CanMoveFlows(route) && !isCached {
			var changed ctscan.Scope
			changed.Add(route.Dst)
			h.routesChanged(changed)
		}
	}
}

// routesChanged passes the given networks to Config.Routes. It merges them into an event that is still queued, because
// a routing daemon may change a million routes at once.
func (h *Host) routesChanged(networks ctscan.Scope) {
	if h.cfg.Routes == nil {
		return
	}
	h.mu.Lock()
	isQueued := !h.changedRoutes.IsEmpty()
	h.changedRoutes.AddAll(networks)
	h.mu.Unlock()
	if isQueued {
		return
	}
	h.cfg.Post(func() {
		h.mu.Lock()
		e := ctscan.RoutesEvent{Scope: h.changedRoutes}
		h.changedRoutes = ctscan.Scope{}
		h.mu.Unlock()
		h.cfg.Routes(e)
	})
}
