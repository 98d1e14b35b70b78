package addresses

import (
	"net/netip"

	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/unit"
	"towtank/datapath"
)

// bindVLANs makes this node keep the VLAN device of each address that it could take. A standby needs the device to
// probe the router, because a network card discards the frames of VLANs that have none.
//
// If the kernel rejects the device, that counts as a failure to configure the address. The node then ranks last, and
// stops trying.
func (e *Addresses) bindVLANs() {
	v := e.view
	vlans := reads.Project(v.pathUses.Table, func(_ netip.Addr, use pathUse) (uint16, bool) {
		return use.path.vlan, use.path.vlan != 0
	})
	e.Bind(unit.EgressVLAN, concern.Units[netip.Addr]{
		Keys:  concern.In(vlans.Keyed),
		Needs: v.EgressSources(),
		Render: func(l *pipeline.List, ip netip.Addr) (rank datapath.Precedence) {
			if v.refusals.counts.Get(ip) < maxRefusals {
				v.pipeline().SubnetDevice(l, ip.Is6(), &pipeline.Subnet{VLAN: vlans.Get(ip)})
			}
			return rank
		},
		Refused: func(ip netip.Addr, err error) {
			v.refusals.problems.Set(ip, err.Error())
			v.refusals.counts.Set(ip, v.refusals.counts.Get(ip)+1)
		},
		About: func(ip netip.Addr) []string { return objectsOf(v.placedEgresses.Get(ip)) },
	})
}
