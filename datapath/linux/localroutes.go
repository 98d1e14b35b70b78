//go:build linux

package linux

import (
	"fmt"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath"
)

// isLocalRoute reports whether the netlink message m adds or deletes a route of type local in the routing table
// "local". It returns false for routes that the kernel created itself.
func isLocalRoute(m syscall.NetlinkMessage) bool {
	const table, protocol, kind = 4, 5, 7 // in struct rtmsg
	isRoute := m.Header.Type == unix.RTM_NEWROUTE || m.Header.Type == unix.RTM_DELROUTE
	return isRoute && len(m.Data) >= rtnlHeaderLen &&
		m.Data[table] == unix.RT_TABLE_LOCAL && m.Data[kind] == unix.RTN_LOCAL && m.Data[protocol] != unix.RTPROT_KERNEL
}

// localRoutesChanged makes the Host's worker goroutine read the routes of type local again, and pass them to
// Config.LocalRoutes. It does nothing if such a read is already queued. A failed read is retried every second.
func (h *Host) localRoutesChanged() {
	if h.localRoutesDirty.Swap(true) {
		return
	}
	h.enqueue(func() {
		h.localRoutesDirty.Store(false)
		if h.postLocalRoutes() != nil {
			time.AfterFunc(time.Second, h.localRoutesChanged)
		}
	})
}

// postLocalRoutes passes the destinations of the routes of type local in the routing table "local" to
// Config.LocalRoutes. It leaves out the routes that the kernel created itself.
func (h *Host) postLocalRoutes() error {
	if h.cfg.LocalRoutes == nil {
		return nil
	}
	ns, err := h.dupNetns()
	if err != nil {
		return err
	}
	defer ns.Close()
	kernel, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("list local routes: %w", err)
	}
	defer kernel.Close()
	var list []netlink.Route
	err = retryInterruptedDump(func() (err error) {
		list, err = kernel.RouteListFiltered(netlink.FAMILY_ALL,
			&netlink.Route{Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL},
			netlink.RT_FILTER_TABLE|netlink.RT_FILTER_TYPE)
		return err
	})
	if err != nil {
		return fmt.Errorf("list local routes: %w", err)
	}
	var e datapath.LocalRoutesEvent
	for _, r := range list {
		if r.Protocol != unix.RTPROT_KERNEL && r.Dst != nil {
			e.Dsts = append(e.Dsts, prefixOf(r.Dst))
		}
	}
	h.cfg.Post(func() { h.cfg.LocalRoutes(e) })
	return nil
}
