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

// subnets gives every subnet of Egress IPs on this node a route table, the lowest free one.
type subnets struct {
	tables  reads.Mutable[subnet, uint32]
	used    map[uint32]bool
	users   map[netip.Addr]subnet // subnet of an IP, as last rendered
	adopted map[netip.Addr]uint32 // tables that an earlier process gave
}

// subnet is what has a route table of its own: on another VLAN, or with another gateway, the same addresses are another
// subnet.
type subnet struct {
	prefix netip.Prefix
	v1beta1.SubnetInfo
}

func subnetOf(ip netip.Addr, info *v1beta1.SubnetInfo) subnet {
	return subnet{netip.PrefixFrom(ip, int(info.PrefixLength)).Masked(), *info}
}

func newSubnets(g *reads.Graph) *subnets {
	return &subnets{reads.NewTable[subnet, uint32](g), map[uint32]bool{}, map[netip.Addr]subnet{},
		map[netip.Addr]uint32{}}
}

// of returns the subnet of an address of this node, nil if its pool has none. It is not ok if it has no table.
func (s *subnets) of(v *view, ip netip.Addr) (sub *pipeline.Subnet, ok bool) {
	info := v.subnetInfo(ip)
	if info == nil {
		return nil, true
	}
	gw, err := boundary.ParseAddr(info.Gateway)
	if err != nil || gw.Is6() != ip.Is6() {
		return nil, true
	}
	table := s.tables.Get(subnetOf(ip, info))
	return &pipeline.Subnet{Gateway: gw, Bits: int(info.PrefixLength), VLAN: uint16(info.VLAN),
		Table: table}, table != 0
}

// allocate gives the subnet of an address of this node a table, if it has none. There are as many tables as addresses
// that a node may have, but those of addresses that are going away are used until they are gone.
func (s *subnets) allocate(v *view, ip netip.Addr) error {
	if sub, _ := s.of(v, ip); sub == nil {
		s.free(ip)
		return nil
	}
	own := subnetOf(ip, v.subnetInfo(ip))
	if s.users[ip] != own {
		s.free(ip)
	}
	if !s.tables.Has(own) {
		table := s.pick(cmp.Or(s.adopted[ip], s.before(v, own)))
		if table == 0 {
			s.tables.Len() // it tries again when one is given back
			return errNoTable
		}
		s.tables.Set(own, table)
		s.used[table] = true
	}
	s.users[ip] = own
	return nil
}

// errNoTable says that no route table is left for a subnet.
var errNoTable = errors.New("all route tables for Egress subnets are in use on this node")

// before returns the table that addresses of a subnet had before this process, the lowest if they had several; 0 if
// none had one.
func (s *subnets) before(v *view, own subnet) uint32 {
	table := uint32(0)
	//determinism:ignore the lowest is the same in any order
	for ip, t := range s.adopted {
		if info := v.subnetInfo(ip); info != nil && subnetOf(ip, info) == own && (table == 0 || t < table) {
			table = t
		}
	}
	return table
}

// pick returns a table that no subnet has: the one wanted if it is free, else the lowest, of those that addresses had
// before only if there is no other; 0 if there is none.
func (s *subnets) pick(want uint32) uint32 {
	used := s.used
	had := map[uint32]bool{}
	if pipeline.IsSubnetTable(want) && !used[want] {
		return want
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

// free gives the table of an address's subnet back, with its last address.
func (s *subnets) free(ip netip.Addr) {
	own, ok := s.users[ip]
	if !ok {
		return
	}
	delete(s.users, ip)
	delete(s.adopted, ip)
	for _, other := range s.users {
		if other == own {
			return
		}
	}
	delete(s.used, s.tables.Get(own))
	s.tables.Delete(own)
}

// subnetInfo returns what the pool of an address says of its subnet.
func (v *view) subnetInfo(ip netip.Addr) *v1beta1.SubnetInfo {
	for _, name := range v.holders.Get(ip) {
		if pool := v.Pools.Get(poolOf(v.Egresses.Get(name), ip)); pool != nil {
			return pool.SubnetInfo
		}
	}
	return nil
}

// poolOf returns the pool from which an Egress has an address, "" if it has it from none.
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
