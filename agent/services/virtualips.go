package services

import (
	"encoding/binary"
	"hash/fnv"
	"net/netip"

	"towtank/agent/internal/reads"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/host"
)

// virtualIPs are the addresses that stand in, between host and bridge, for external addresses that machines have. They
// are made from a hash of the address and kept over a restart, because the host's rules name them.
type virtualIPs struct {
	of    reads.Mutable[netip.Addr, netip.Addr]
	taken map[netip.Addr]bool
	// wanted are the external addresses. The others make room, once there is none.
	wanted *reads.Table[netip.Addr, []string]
}

func newVirtualIPs(g *reads.Graph, wanted *reads.Table[netip.Addr, []string]) *virtualIPs {
	return &virtualIPs{reads.NewTable[netip.Addr, netip.Addr](g), map[netip.Addr]bool{}, wanted}
}

// Stand-ins are link-local (RFC 3927), in a part of it where no cloud has its metadata server, or in a
// part of the unique local addresses that nothing else of ours uses.
var (
	virtualNet4 = netip.MustParsePrefix("169.254.64.0/18")
	virtualNet6 = netip.MustParsePrefix("fc01:0:0:1::/64")
)

// virtualIPsMost is how many external addresses of a family can have one.
const virtualIPsMost = 1 << 14

// allocate gives an external address a stand-in, unless there are too many.
func (s *virtualIPs) allocate(ip netip.Addr) {
	for !s.of.Has(ip) && s.wanted.Has(ip) {
		for n, first := uint64(0), hashOf(ip); n < virtualIPsMost; n++ {
			if a := nth(ip.Is6(), first+n); !s.taken[a] {
				s.give(ip, a)
				return
			}
		}
		if !s.tidy() {
			return
		}
	}
}

func (s *virtualIPs) give(ip, standIn netip.Addr) {
	s.of.Set(ip, standIn)
	s.taken[standIn] = true
}

// tidy forgets the stand-ins of addresses that no Service has any more, and reports whether there were some.
func (s *virtualIPs) tidy() (some bool) {
	s.wanted.Len() // who finds no room tries again when an address goes
	//determinism:ignore each is looked at by itself
	for ip, a := range s.of.All() {
		if !s.wanted.Holds(ip) {
			s.of.Delete(ip)
			delete(s.taken, a)
			some = true
		}
	}
	return some
}

func hashOf(ip netip.Addr) uint64 {
	h := fnv.New64a()
	_, _ = h.Write(ip.AsSlice())
	return h.Sum64()
}

func nth(v6 bool, n uint64) netip.Addr {
	if v6 {
		b := virtualNet6.Addr().As16()
		binary.BigEndian.PutUint64(b[8:], n)
		return netip.AddrFrom16(b)
	}
	b := virtualNet4.Addr().As4()
	low := binary.BigEndian.Uint32(b[:]) | uint32(n)&(1<<(32-uint(virtualNet4.Bits()))-1)
	binary.BigEndian.PutUint32(b[:], low)
	return netip.AddrFrom4(b)
}

// keep takes the stand-ins that the host's rules name.
func (s *virtualIPs) keep(dump []datapath.Object) {
	for _, o := range dump {
		r, ok := o.(host.IPTables)
		if !ok {
			continue
		}
		if ip, a, ok := pipeline.VirtualIPOf(r); ok && !s.taken[a] {
			s.give(ip, a)
		}
	}
}
