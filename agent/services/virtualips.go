package services

import (
	"cmp"
	"encoding/binary"
	"hash/fnv"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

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
	// beyond are the wanted addresses that exceed the share of their namespace, see share.
	beyond reads.Mutable[netip.Addr, bool]
	most   int // virtualIPsMost, unless a test has lowered it
}

func newVirtualIPs(g *reads.Graph, wanted *reads.Table[netip.Addr, []string]) *virtualIPs {
	return &virtualIPs{
		of: reads.NewTable[netip.Addr, netip.Addr](g), taken: map[netip.Addr]bool{}, wanted: wanted,
		beyond: reads.NewTable[netip.Addr, bool](g), most: virtualIPsMost,
	}
}

// Stand-ins are link-local (RFC 3927), in a part of it where no cloud has its metadata server, or in a
// part of the unique local addresses that nothing else of ours uses.
var (
	virtualNet4 = netip.MustParsePrefix("169.254.64.0/18")
	virtualNet6 = netip.MustParsePrefix("fc01:0:0:1::/64")
)

// virtualIPsMost is how many external addresses of IPv4 can have one. IPv6 has enough for all.
const virtualIPsMost = 1 << 14

// share divides the stand-ins among the namespaces if there are too few, and takes back those that exceed a share. The
// namespaces get one in turn, each for its oldest Services first. So a namespace goes short only if no other one has
// more than it does, and all nodes agree on which addresses they serve.
func (s *virtualIPs) share(services *reads.Table[string, *corev1.Service]) {
	if s.wanted.Len() <= s.most {
		reads.Replace(s.beyond, nil)
		return
	}
	type want struct {
		claimant
		ip   netip.Addr
		turn int
	}
	var wants []want
	beyond := map[netip.Addr]bool{}
	//determinism:ignore they are sorted below
	for ip, keys := range s.wanted.All() {
		if ip.Is6() {
			continue
		}
		beyond[ip] = true
		for _, key := range keys {
			created := services.Get(key).CreationTimestamp.UnixNano()
			wants = append(wants, want{claimant: claimant{created: created, key: key}, ip: ip})
		}
	}
	slices.SortFunc(wants, func(a, b want) int { return cmp.Or(a.compare(b.claimant), a.ip.Compare(b.ip)) })
	turns := map[string]int{}
	for i := range wants {
		namespace := namespaceOf(wants[i].key)
		wants[i].turn = turns[namespace]
		turns[namespace]++
	}
	slices.SortStableFunc(wants, func(a, b want) int { return cmp.Compare(a.turn, b.turn) })
	excess := len(beyond) - s.most
	for _, w := range wants {
		if len(beyond) > excess {
			delete(beyond, w.ip)
		}
	}
	reads.Replace(s.beyond, beyond)
	for _, w := range wants {
		if beyond[w.ip] {
			delete(s.taken, s.of.Peek(w.ip))
			s.of.Delete(w.ip)
		}
	}
}

// allocate gives an external address a stand-in, unless there are too many.
func (s *virtualIPs) allocate(ip netip.Addr) {
	for !s.of.Has(ip) && s.wanted.Has(ip) && !s.beyond.Has(ip) {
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
