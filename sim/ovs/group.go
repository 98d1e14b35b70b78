package ovs

import (
	"fmt"
	"math/bits"

	"towtank/datapath/openflow"
	"towtank/sim/packet"
)

// group is an installed OpenFlow group, with the state needed to select a bucket.
type group struct {
	g             *openflow.Group
	live          []uint32 // indexes of the buckets with a non-zero weight
	slots         []uint32 // see hashSlots; nil until the first packet
	bucketPackets []uint64 // number of packets that each bucket has handled
}

func newGroup(g *openflow.Group) *group {
	n := len(g.Buckets())
	x := &group{g: g, live: make([]uint32, 0, n), bucketPackets: make([]uint64, n)}
	for i := range g.Buckets() {
		if g.Buckets()[i].Weight > 0 {
			x.live = append(x.live, uint32(i))
		}
	}
	return x
}

// SetPickBucket replaces Config.PickBucket, the callback that overrides the choice of a bucket in a select group.
func (s *Switch) SetPickBucket(pick func(groupID uint32, n int, hash uint32) int) {
	s.cfg.PickBucket = pick
}

// OnBucket registers f to be called whenever a packet enters a group bucket. A nil f removes the callback.
func (s *Switch) OnBucket(f func(*openflow.Bucket)) { s.onBucket = f }

func (r *packetRun) group(id uint32, rl *rule, table uint8) {
	s := r.s
	g := s.groups[id]
	if g == nil {
		r.drop(s.tableName(table), cookieOf(rl), "group %d does not exist", id)
		return
	}
	r.groupDepth++
	if r.groupDepth > maxDepth {
		r.abort(table, rl, "groups are nested too deep")
		return
	}
	defer func() { r.groupDepth-- }()
	switch g.g.Type() {
	case openflow.GroupSelect:
		r.selectBucket(g, rl, table)
	default:
		for i := range g.g.Buckets() {
			r.bucket(g, i, rl, table, "")
		}
	}
}

func (r *packetRun) selectBucket(g *group, rl *rule, table uint8) {
	s := r.s
	id := g.g.ID()
	if len(g.live) == 0 {
		r.drop(fmt.Sprintf("group %d", id), cookieOf(rl), "no bucket has a weight")
		return
	}
	if g.slots == nil {
		g.slots = g.hashSlots()
	}
	var hash uint32
	switch {
	case len(g.g.HashFields()) > 0:
		hash = r.hashFields(g.g.HashFields())
	case len(g.slots) == 0:
		hash = r.hashFlow(false)
	case r.k[wDPHash] != 0: // a chained group reuses the dp_hash of the earlier group
		hash = uint32(r.k[wDPHash])
	case !r.recirculate(table, rl): // the datapath computes dp_hash in a recirculation
		return
	default:
		r.recircs++
		hash = max(r.hashFlow(g.g.SelectionMethod() == "dp_hash"), 1)
		r.k[wDPHash] = uint64(hash)
	}
	var pick int
	if s.cfg.PickBucket != nil {
		n := s.cfg.PickBucket(id, len(g.live), hash)
		if n < 0 || n >= len(g.live) {
			r.drop(fmt.Sprintf("group %d", id), cookieOf(rl), "PickBucket chose %d of %d buckets", n, len(g.live))
			return
		}
		pick = int(g.live[n])
	} else {
		pick = g.pick(hash)
	}
	r.bucket(g, pick, rl, table, fmt.Sprintf(" of %d", len(g.live)))
}

// maxSlots is the largest dp_hash table that OVS builds for a select group.
const maxSlots = 256

// hashSlots returns a table that maps the low bits of dp_hash to bucket indexes, as OVS 3.1 builds it. The table's size
// is a power of two and at least 16, and is large enough to include the bucket with the lowest non-zero weight. The
// entries are apportioned by weight with Webster's method. The table is empty if the group uses selection_method=hash,
// or would need more than maxSlots entries.
func (g *group) hashSlots() []uint32 {
	buckets := g.g.Buckets()
	total := 0
	minWeight := 1 << 16
	for _, i := range g.live {
		total += int(buckets[i].Weight)
		minWeight = min(minWeight, int(buckets[i].Weight))
	}
	n := max(16, 1<<bits.Len(uint((total-1)/minWeight)))
	if g.g.SelectionMethod() == "hash" || n > maxSlots {
		return []uint32{}
	}
	slots := make([]uint32, n)
	hits := make([]int, len(buckets))
	for at := range slots {
		best := g.live[0]
		for _, i := range g.live {
			if int(buckets[i].Weight)*(2*hits[best]+1) > int(buckets[best].Weight)*(2*hits[i]+1) {
				best = i
			}
		}
		slots[at] = best
		hits[best]++
	}
	return slots
}

// readField returns the packet's bits in the given field range. If the range is part of dp_hash and the callback
// Config.PickBucket is set, that callback chooses the value instead.
func (r *packetRun) readField(from openflow.Range) openflow.Value {
	if pick := r.s.cfg.PickBucket; pick != nil && from.Field == openflow.DPHash {
		return openflow.Num(uint64(pick(0, 1<<min(from.Bits(), 16), uint32(r.k[wDPHash]))))
	}
	return r.k.get(from)
}

// pick returns the index of the bucket that a select group uses for the given packet hash. It takes the bucket weights
// into account. As in OVS, selection_method=hash mixes the bucket IDs into the hash, so that chained groups choose
// independently.
func (g *group) pick(hash uint32) int {
	buckets := g.g.Buckets()
	if len(g.slots) > 0 {
		return int(g.slots[int(hash)&(len(g.slots)-1)])
	}
	best := g.live[0]
	bestScore := uint64(0)
	for _, i := range g.live {
		score := uint64(finishHash(mix(uint64(hash), uint64(buckets[i].ID)))&0xffff) * uint64(buckets[i].Weight)
		if score > bestScore {
			best = i
			bestScore = score
		}
	}
	return int(best)
}

// bucket runs the actions of the bucket with index i in group g. As in OVS, it restores the packet's fields and
// conntrack metadata afterwards. The string countText, such as " of 3", is printed after the bucket ID in the packet
// trace.
func (r *packetRun) bucket(g *group, i int, rl *rule, table uint8, countText string) {
	b := &g.g.Buckets()[i]
	g.bucketPackets[i]++
	if r.s.onBucket != nil {
		r.s.onBucket(b)
	}
	if r.s.tracer != nil {
		r.s.traceText(fmt.Sprintf("group %d", g.g.ID()),
			fmt.Sprintf("bucket %d%s: %s", b.ID, countText, openflow.ActionsText(b.Actions)),
			cookieOf(rl), false)
	}
	k := r.k
	inner := r.inner
	ct := r.ct
	r.actions(actionSet(b.Actions), rl, table)
	r.k = k
	r.inner = inner
	r.ct = ct
}

// hashFlow hashes the packet's addresses, protocol and TCP or SCTP ports, to select a group bucket. UDP ports count
// only if withUDPPorts is set, because OVS includes them only with selection_method=dp_hash.
func (r *packetRun) hashFlow(withUDPPorts bool) uint32 {
	k := &r.k
	h := mix(hashInit, r.s.cfg.HashSeed)
	h = mix(h, uint64(k.ethType())<<8|uint64(k.proto()))
	if k.ethType() == packet.EthIPv6 {
		for w := wIPv6Src; w < wIPv6Dst+2; w++ {
			h = mix(h, k[w])
		}
	} else {
		h = mix(h, k[wIPv4])
	}
	proto := k.proto()
	alwaysHashed := proto == packet.ProtoTCP || proto == packet.ProtoSCTP
	if alwaysHashed || (proto == packet.ProtoUDP && withUDPPorts) {
		h = mix(h, k[wL4]>>32)
	}
	return finishHash(h)
}

// hashFields hashes the given fields for selection_method=hash. It skips fields that the packet does not have.
func (r *packetRun) hashFields(fields []openflow.Field) uint32 {
	k := &r.k
	h := mix(hashInit, r.s.cfg.HashSeed)
	for _, f := range fields {
		if !k.hasField(f) {
			continue
		}
		v := k.val(f)
		h = mix(mix(mix(h, uint64(f)), v.Hi), v.Lo)
	}
	return finishHash(h)
}

func finishHash(h uint64) uint32 {
	h ^= h >> 29
	h *= 0xc4ceb9fe1a85ec53
	return uint32(h >> 32)
}

// hasField reports whether the packet has the protocol header that contains field f. It is always true for Ethernet
// fields and for metadata.
func (k *key) hasField(f openflow.Field) bool {
	ip := k.isIP()
	p := k.proto()
	switch f {
	case openflow.IPSrc, openflow.IPDst:
		return k.ethType() == packet.EthIPv4
	case openflow.IPv6Src, openflow.IPv6Dst:
		return k.ethType() == packet.EthIPv6
	case openflow.IPProto, openflow.IPTOS, openflow.IPTTL, openflow.IPFrag, openflow.IPDSCP, openflow.IPECN:
		return ip
	case openflow.TCPSrc, openflow.TCPDst, openflow.TCPFlags:
		return ip && p == packet.ProtoTCP
	case openflow.UDPSrc, openflow.UDPDst:
		return ip && p == packet.ProtoUDP
	case openflow.SCTPSrc, openflow.SCTPDst:
		return ip && p == packet.ProtoSCTP
	case openflow.ICMPType, openflow.ICMPCode:
		return k.ethType() == packet.EthIPv4 && p == packet.ProtoICMP
	case openflow.ICMPv6Type, openflow.ICMPv6Code, openflow.NDTarget, openflow.NDSLL, openflow.NDTLL:
		return k.ethType() == packet.EthIPv6 && p == packet.ProtoICMPv6
	case openflow.ARPOp, openflow.ARPSPA, openflow.ARPTPA, openflow.ARPSHA, openflow.ARPTHA:
		return k.ethType() == packet.EthARP
	}
	return true
}
