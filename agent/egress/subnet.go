package egress

import (
	"cmp"
	"errors"
	"net/netip"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/pipeline"
)

// subnets allocates a route table for each subnet of Egress IPs on this node, normally the lowest free one.
type subnets struct {
	tables     reads.Mutable[subnet, uint32]
	used       map[uint32]bool
	subnetByIP map[netip.Addr]subnet // subnet of an IP, as last rendered
	adopted    map[netip.Addr]uint32 // route tables that an earlier agent process allocated
}

// subnet identifies a network that needs its own route table. The same prefix on another VLAN, or with another gateway,
// is a different subnet.
type subnet struct {
	prefix  netip.Prefix
	gateway netip.Addr
	vlan    uint16
}

// subnetOf returns the subnet through whose router the traffic of the address ip must leave. It returns false if that
// traffic follows the node's routes: the address is static, no router is known, or the node's own default route uses
// the uplink like the address.
func (v *view) subnetOf(ip netip.Addr) (subnet, bool) {
	a := v.attachmentOf(ip)
	if !a.router.IsValid() {
		return subnet{}, false
	}
	if info := v.subnetInfo(ip); info != nil {
		return subnet{netip.PrefixFrom(ip, int(info.PrefixLength)).Masked(), a.router, uint16(info.VLAN)}, true
	}
	card, hasCard := v.cardOf(ip)
	isUsualWay := card.Link == v.Cfg.Uplink && v.defaultLink(ip.Is6()) == v.Cfg.Uplink
	return subnet{prefix: card.Prefix, gateway: a.router}, hasCard && !isUsualWay && v.assignedNode.Has(ip)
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
	card := v.secondCardOf(ip)
	sub = &pipeline.Subnet{
		Gateway: own.gateway, Bits: own.prefix.Bits(), VLAN: own.vlan, Table: s.tables.Get(own),
		Link: card, TunnelsByUplink: card != "",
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

// subnetInfo returns the SubnetInfo of the pool that ip comes from, or nil.
func (v *view) subnetInfo(ip netip.Addr) *v1beta1.SubnetInfo {
	for _, name := range v.placedEgresses.Get(ip) {
		if pool := v.Pools.Get(poolOf(v.Egresses.Get(name), ip)); pool != nil {
			return pool.SubnetInfo
		}
	}
	return nil
}

// poolOf returns the name of the pool from which eg has ip, or "" if there is none.
func poolOf(eg *v1beta1.Egress, ip netip.Addr) string {
	if eg == nil {
		return ""
	}
	for _, a := range eg.Spec.Addresses() {
		if have, err := boundary.ParseAddr(a.IP); err == nil && have == ip {
			return a.Pool
		}
	}
	return ""
}
