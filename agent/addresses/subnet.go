package addresses

import (
	"cmp"
	"errors"
	"net/netip"

	"towtank/agent/pipeline"
	"towtank/agent/reads"
)

// subnets allocates a route table for each subnet of Egress IPs on this node, normally the lowest free one.
type subnets struct {
	tables     reads.Mutable[subnet, uint32]
	used       map[uint32]bool
	subnetByIP map[netip.Addr]subnet // subnet of an IP, as last rendered
	adopted    map[netip.Addr]uint32 // route tables that an earlier agent process allocated
}

// subnet identifies a network that needs its own route table. The same prefix on another device, or with other routes,
// is a different subnet.
type subnet struct {
	prefix  netip.Prefix
	gateway netip.Addr
	device  string
	routing routing
}

// subnetOf returns the subnet through whose router the traffic of the address ip must leave. It returns false if that
// traffic follows the node's routes, as it always does for a static address.
func (v *view) subnetOf(ip netip.Addr) (subnet, bool) {
	a := v.attachmentOf(ip)
	return subnet{a.network, a.router, a.device(), a.routing}, a.routing != byNodeRoutes && v.assignedNode.Get(ip) != ""
}

func newSubnets(g *reads.Graph) *subnets {
	return &subnets{reads.NewTable[subnet, uint32](g), map[uint32]bool{}, map[netip.Addr]subnet{},
		map[netip.Addr]uint32{}}
}

// of returns the subnet of an Egress IP, or nil if the address has none (see view.subnetOf). The result ok is false if
// the subnet has no route table yet.
func (s *subnets) of(v *view, ip netip.Addr) (sub *pipeline.Subnet, ok bool) {
	own, has := v.subnetOf(ip)
	if !has {
		return nil, true
	}
	a := v.attachmentOf(ip)
	sub = &pipeline.Subnet{
		Gateway: a.router, Bits: a.network.Bits(), VLAN: a.vlan, Table: s.tables.Get(own),
		TunnelsByUplink: a.isSecondCard,
	}
	if a.card != v.Cfg.Uplink {
		sub.Link = a.card
	}
	return sub, sub.Table != 0
}

// allocate gives the subnet of an Egress IP a route table, if the subnet has none. It returns errNoTable if no table is
// free. There are as many tables as a node may have addresses. They can still run out, because an address that is being
// removed keeps its table until the address is gone.
func (s *subnets) allocate(v *view, ip netip.Addr) error {
	own, has := v.subnetOf(ip)
	if !has {
		s.free(ip)
		return nil
	}
	if s.subnetByIP[ip] != own {
		s.free(ip)
	}
	if !s.tables.Has(own) {
		table := s.pick(cmp.Or(s.adopted[ip], s.adoptedTable(v, own)))
		if table == 0 {
			s.tables.Len() // This tracked read causes a retry when a table is freed.
			return errNoTable
		}
		s.tables.Set(own, table)
		s.used[table] = true
	}
	s.subnetByIP[ip] = own
	return nil
}

// errNoTable is returned when no route table is left for a subnet.
var errNoTable = errors.New("all route tables for Egress subnets are in use on this node")

// adoptedTable returns the route table that addresses of the given subnet had under the previous agent process. It
// returns the lowest table if there were several, and 0 if there was none.
func (s *subnets) adoptedTable(v *view, own subnet) uint32 {
	table := uint32(0)
	//determinism:ignore the lowest is the same in any order
	for ip, t := range s.adopted {
		if other, has := v.subnetOf(ip); has && other == own && (table == 0 || t < table) {
			table = t
		}
	}
	return table
}

// pick returns a free route table, or 0 if there is none. Its first choice is preferredTable. Next is the lowest free
// table that the previous agent process did not use, and then the lowest free table of all.
func (s *subnets) pick(preferredTable uint32) uint32 {
	used := s.used
	had := map[uint32]bool{}
	if pipeline.IsSubnetTable(preferredTable) && !used[preferredTable] {
		return preferredTable
	}
	for _, t := range s.adopted {
		had[t] = true
	}
	last := uint32(0)
	for t := uint32(pipeline.FirstSubnetTable); t <= pipeline.LastSubnetTable; t++ {
		switch {
		case !pipeline.IsSubnetTable(t) || used[t]:
		case !had[t]:
			return t
		case last == 0:
			last = t
		}
	}
	return last
}

// free removes ip from its subnet, and releases the subnet's route table if ip was its last address.
func (s *subnets) free(ip netip.Addr) {
	own, ok := s.subnetByIP[ip]
	if !ok {
		return
	}
	delete(s.subnetByIP, ip)
	delete(s.adopted, ip)
	for _, other := range s.subnetByIP {
		if other == own {
			return
		}
	}
	delete(s.used, s.tables.Get(own))
	s.tables.Delete(own)
}
