package host

import (
	"net/netip"

	"towtank/datapath/host"
)

// MainRoutes returns the routes of the main table that have exactly the destination dst.
func (n *Netns) MainRoutes(dst netip.Prefix) (routes []host.Route) {
	if table := n.ip[famIndex(dst.Addr())].tables[host.TableMain]; table != nil {
		for _, r := range table.bucket(dst) {
			routes = append(routes, r.Route)
		}
	}
	return routes
}

// IsRunning reports whether the link l is switched on and has a carrier.
func (*Netns) IsRunning(l *Link) bool { return l.isRunning() }

// CardOf returns the device that sends the frames of the named link, and their VLAN ID or 0. The name is "" if the link
// does not exist or cannot carry frames.
func (n *Netns) CardOf(link string) (card string, vlan uint16) {
	l := n.links[link]
	switch {
	case l == nil || !l.isRunning():
		return "", 0
	case l.parent != nil:
		return l.parent.name, l.vlan
	}
	return l.name, 0
}
