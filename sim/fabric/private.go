package fabric

import (
	"net/netip"
	"slices"

	"towtank/lib/private"
)

// The simulator reaches this part with private.Of.
type fabricPart = private.Part[privateFabric]

// privateFabric has the methods of a Fabric that are not for users.
type privateFabric struct{ fabric *Fabric }

// Resolves reports whether the machine on the named port can exchange frames with one that has the address ip, on the
// same Ethernet link and VLAN. Only a total packet loss counts.
func (p privateFabric) Resolves(name string, vlan uint16, ip netip.Addr) bool {
	f := p.fabric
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
