package ctscan

import (
	"net/netip"

	"towtank/datapath"
)

// FilteredConnections is a datapath.KernelConnections that can list conntrack entries by their SNAT address, which
// saves reading the whole table. A wrapper must implement this interface by calling [OpenConnectionsAs] on the wrapped
// value. Otherwise it hides the filter.
type FilteredConnections interface {
	datapath.KernelConnections
	// OpenConnectionsAs lists the entries whose source is translated to one of snatIPs. It may list other entries too.
	OpenConnectionsAs(snatIPs []netip.Addr, done func([]datapath.OpenConnection, error))
}

// OpenConnectionsAs lists at least the open connections of kernel whose source is translated to one of snatIPs. It
// lists all open connections if snatIPs is empty, or if kernel has no filter.
func OpenConnectionsAs(
	kernel datapath.KernelConnections, snatIPs []netip.Addr, done func([]datapath.OpenConnection, error),
) {
	if filtered, ok := kernel.(FilteredConnections); ok && len(snatIPs) > 0 {
		filtered.OpenConnectionsAs(snatIPs, done)
		return
	}
	kernel.OpenConnections(done)
}
