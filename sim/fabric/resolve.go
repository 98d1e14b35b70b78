package fabric

import (
	"net/netip"
	"slices"
)

// Resolves reports whether the machine on the named port can exchange frames with one that has the address ip, on the
// same Ethernet link and VLAN. Only a total packet loss counts.
func (f *Fabric) Resolves(name string, vlan uint16, ip netip.Addr) bool {
	from := f.byName[name]
	if from == nil || f.switchDown(from) {
		return false
	}
	return slices.ContainsFunc(f.ports, func(to *port) bool {
		if to.segment != from.segment || to.vlan != vlan || !to.ns.HasAddress(ip) {
			return false
		}
		isLost := f.loss[[2]string{name, to.name}] == 100 || f.loss[[2]string{to.name, name}] == 100
		return f.Reaches(name, to.name) && !f.switchDown(to) && !isLost
	})
}
