package services

import (
	"cmp"
	"encoding/binary"
	"hash/fnv"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/datapath"
	"towtank/datapath/host"
)

// virtualIPs allocates a virtual address, called a stand-in, for each external address of a Service. If the external
// address belongs to a machine, the host translates it to the stand-in before it routes a packet to the bridge.
// Stand-ins are derived from a hash of the external address. They are kept across restarts, because the host's rules
// refer to them.
type virtualIPs struct {
	standIns reads.Mutable[netip.Addr, netip.Addr]
	taken    map[netip.Addr]bool
	// wanted contains the external addresses that Services use. The stand-ins of other addresses are reclaimed only
	// when none is free, or when there are maxVirtualIPs of them.
	wanted *reads.Table[netip.Addr, []string]
	// overQuota contains the wanted addresses that exceed their namespace's share (see applyQuotas).
	overQuota reads.Mutable[netip.Addr, bool]
	limit     int // maxVirtualIPs, unless a test has lowered it
	// hostRulesFirst is the agent setting. It decides the network of IPv4 stand-ins (see package virtual).
	hostRulesFirst bool
}

func newVirtualIPs(g *reads.Graph, wanted *reads.Table[netip.Addr, []string]) *virtualIPs {
	return &virtualIPs{
		standIns: reads.NewTable[netip.Addr, netip.Addr](g), taken: map[netip.Addr]bool{}, wanted: wanted,
		overQuota: reads.NewTable[netip.Addr, bool](g), limit: maxVirtualIPs,
	}
}

// These networks provide the virtual addresses to which the host translates the external addresses of Services. The
// IPv4 network is link-local (RFC 3927), and no cloud has its metadata server there. The IPv6 network has unique local
// addresses that Towtank uses for nothing else.
var (
	virtualNet4 = pipeline.VirtualStandIns
	virtualNet6 = netip.MustParsePrefix("fc01:0:0:1::/64")
)

// nodePortTarget returns the virtual address to which the host translates new connections to node ports.
func nodePortTarget(cfg *config.Config, v6 bool) netip.Addr {
	return pipeline.VirtualTarget(pipeline.NodePortVIP(v6), cfg.HostRulesFirst)
}

// maxVirtualIPs is the number of virtual IPv4 addresses to which the host can translate the external addresses of
// Services. IPv6 has enough for all addresses.
const maxVirtualIPs = 1 << 14

// applyQuotas decides which external IPv4 addresses get a virtual address if Services have more of them than s.limit.
// The namespaces take turns at choosing one external address each, those of their oldest Services first. The remaining
// addresses are recorded in s.overQuota, and lose any virtual address that they have. So the namespaces with the most
// external addresses are cut first, and all nodes make the same choice.
func (s *virtualIPs) applyQuotas(services *reads.Table[string, *corev1.Service]) {
	if s.wanted.Len() <= s.limit {
		reads.Replace(s.overQuota, nil)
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
	excess := len(beyond) - s.limit
	for _, w := range wants {
		if len(beyond) > excess {
			delete(beyond, w.ip)
		}
	}
	reads.Replace(s.overQuota, beyond)
	for _, w := range wants {
		if beyond[w.ip] {
			delete(s.taken, s.standIns.Peek(w.ip))
			s.standIns.Delete(w.ip)
		}
	}
}

// allocate gives a virtual address to a Service's external address ip. It does nothing if the external address already
// has one, is not in use, or exceeds its namespace's quota, or if no virtual address is free.
func (s *virtualIPs) allocate(ip netip.Addr) {
	for !s.standIns.Has(ip) && s.wanted.Has(ip) && !s.overQuota.Has(ip) {
		if excess := len(s.taken) - maxVirtualIPs; excess > 0 && excess >= s.wanted.Len() {
			s.freeUnused() // IPv6 never runs out, so nothing else limits the memory.
		}
		for n, first := uint64(0), hashOf(ip); n < maxVirtualIPs; n++ {
			if a := pipeline.VirtualTarget(nthStandIn(ip.Is6(), first+n), s.hostRulesFirst); !s.taken[a] {
				s.assign(ip, a)
				return
			}
		}
		if !s.freeUnused() {
			return
		}
	}
}

func (s *virtualIPs) assign(ip, standIn netip.Addr) {
	s.standIns.Set(ip, standIn)
	s.taken[standIn] = true
}

// freeUnused frees the virtual addresses of external addresses that no Service uses any more, and reports whether it
// freed any.
func (s *virtualIPs) freeUnused() (some bool) {
	s.wanted.Len() // This tracked read causes a retry when an address is removed.
	//determinism:ignore each is looked at by itself
	for ip, a := range s.standIns.All() {
		if !s.wanted.Holds(ip) {
			s.standIns.Delete(ip)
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

func nthStandIn(v6 bool, n uint64) netip.Addr {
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

// restore recovers the virtual address of each external address from the iptables rules in a dump of the node.
func (s *virtualIPs) restore(dump []datapath.Object) {
	for _, o := range dump {
		r, ok := o.(host.IPTables)
		if !ok {
			continue
		}
		ip, a, ok := pipeline.VirtualIPOf(r)
		a = pipeline.VirtualTarget(a, s.hostRulesFirst)
		if ok && !s.taken[a] {
			s.assign(ip, a)
		}
	}
}
