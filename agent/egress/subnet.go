package egress

import (
	"errors"
	"net/netip"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/pipeline"
)

// subnets gives every subnet of Egress IPs on this node a route table, the lowest free one.
type subnets struct {
	tables  map[subnet]uint32
	users   map[netip.Addr]subnet // subnet of an IP, as last rendered
	adopted map[netip.Addr]uint32 // tables that an earlier process gave
	waiting map[netip.Addr]bool   // IPs for whose subnet there was no table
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

func newSubnets() *subnets {
	return &subnets{tables: map[subnet]uint32{}, users: map[netip.Addr]subnet{},
		adopted: map[netip.Addr]uint32{}, waiting: map[netip.Addr]bool{}}
}

// adopt notes the table of an IP that was realised before.
func (s *subnets) adopt(ip netip.Addr, table uint32) { s.adopted[ip] = table }

// of returns the subnet of an address of this node, nil if its pool has none. It is not ok if it has no table.
func (s *subnets) of(e *Egress, ip netip.Addr) (sub *pipeline.Subnet, ok bool) {
	info := e.subnetInfo(ip)
	if info == nil {
		return nil, true
	}
	gw, err := boundary.ParseAddr(info.Gateway)
	if err != nil || gw.Is6() != ip.Is6() {
		return nil, true
	}
	table := s.tables[subnetOf(ip, info)]
	return &pipeline.Subnet{Gateway: gw, Bits: int(info.PrefixLength), VLAN: uint16(info.VLAN),
		Table: table}, table != 0
}

// provide gives the subnet of an address of this node a table, if it has none. It reports whether none is needed any
// more: there are as many tables as addresses that a node may have, but those of addresses that are going away are used
// until they are gone.
func (s *subnets) provide(e *Egress, ip netip.Addr) bool {
	delete(s.waiting, ip)
	info := e.subnetInfo(ip)
	if info == nil {
		s.free(e, ip)
		return true
	}
	if sub, ok := s.of(e, ip); ok && sub == nil {
		return true // the pool is not one for this address
	}
	own := subnetOf(ip, info)
	if s.users[ip] != own {
		s.free(e, ip)
	}
	if s.tables[own] == 0 {
		want := s.adopted[ip]
		if want == 0 {
			want = s.before(e, own)
		}
		table := s.pick(want)
		if table == 0 {
			e.status.problem(ip, errNoTable)
			s.waiting[ip] = true
			return false
		}
		s.tables[own] = table
	}
	s.users[ip] = own
	return true
}

// errNoTable says that no route table is left for a subnet.
var errNoTable = errors.New("all route tables for Egress subnets are in use on this node")

// before returns the table that addresses of a subnet had before this process, the lowest if they had several; 0 if
// none had one.
func (s *subnets) before(e *Egress, own subnet) uint32 {
	table := uint32(0)
	//determinism:ignore the lowest is the same in any order
	for ip, t := range s.adopted {
		if info := e.subnetInfo(ip); info != nil && subnetOf(ip, info) == own && (table == 0 || t < table) {
			table = t
		}
	}
	return table
}

// pick returns a table that no subnet has: the one wanted if it is free, else the lowest, of those that addresses had
// before only if there is no other; 0 if there is none.
func (s *subnets) pick(want uint32) uint32 {
	used, had := map[uint32]bool{}, map[uint32]bool{}
	for _, t := range s.tables {
		used[t] = true
	}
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

// free gives the table of an address's subnet back, with its last address. Who waits for one is looked at again.
func (s *subnets) free(e *Egress, ip netip.Addr) {
	delete(s.waiting, ip)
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
	delete(s.tables, own)
	//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
	for w := range s.waiting {
		e.env.Dirty(unitOfIP(w))
	}
}

// subnetInfo returns what the pool of an address says of its subnet.
func (e *Egress) subnetInfo(ip netip.Addr) *v1beta1.SubnetInfo {
	for _, name := range e.holders[ip] {
		if pool := e.env.Pools[poolOf(e.env.Egresses[name], ip)]; pool != nil {
			return pool.Spec.SubnetInfo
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

// subnetChanged marks the addresses of a pool whose subnet is another one now.
func (e *Egress) subnetChanged(name string, old runtime.Object) {
	var was, is *v1beta1.SubnetInfo
	if o, ok := old.(*v1beta1.ExternalIPPool); ok {
		was = o.Spec.SubnetInfo
	}
	if p := e.env.Pools[name]; p != nil {
		is = p.Spec.SubnetInfo
	}
	if (was == nil) == (is == nil) && (was == nil || *was == *is) {
		return
	}
	//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
	for ip, holders := range e.holders {
		for _, h := range holders {
			if poolOf(e.env.Egresses[h], ip) == name {
				e.env.Dirty(unitOfIP(ip))
			}
		}
	}
}
