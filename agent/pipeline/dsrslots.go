package pipeline

import (
	"hash/fnv"
	"math/bits"
	"slices"

	of "towtank/datapath/openflow"
)

// With direct server return, the first two packets of a TCP connection must pick the same node (see dsrtracked.go), and
// so should another node that takes over the address. dp_hash guarantees neither, and a group that hashes fields needs
// a megaflow for each connection. So the low bits of the client's port, XORed with two bits of its address, select a
// slot, and flows map the slots to endpoints.
//
// Each flow costs upcalls, and is needed once for each value of the address bits. To keep the flows few, an endpoint
// gets its slots in blocks, which one flow can match. For example, three endpoints share 32 slots in eight blocks:
//
//	a: ***00 *0011 01111      b: ***01 *1011 11111      c: ***10 *0111

// maxSlottedEndpoints is the largest number of endpoints for which direct server return picks a node by slot. That many
// endpoints already need about 4,000 flows, so for more endpoints an OpenFlow group picks the node.
const maxSlottedEndpoints = 400

// addressClasses is the number of values of the address bits that affect the slot. Clients that all use one source port
// reach at most this many endpoints.
const addressClasses = 4

// slotBlock is the set of slots whose number is first plus a multiple of stride. The stride is a power of two.
type slotBlock struct {
	first, stride int
	backend       int // the index of the backend that has these slots
}

// hasSlots reports whether direct server return picks the node by flows that match bits of the client's address and
// port (see addDSRSlotFlows), instead of by an OpenFlow group.
func (s *Service) hasSlots() bool {
	return s.tracksDSR && !s.ByClient && len(s.Cluster) > 0 && len(s.Cluster) <= maxSlottedEndpoints
}

// addDSRSlotFlows adds the flows that pick the node for direct server return by some bits of the client's address and
// port. The caller passes the endpoints of ClusterGroup. The flows ignore the lowest bit of the port, because Linux
// gives even ports to clients.
func (s *Service) addDSRSlotFlows(l *List, c uint64, endpoints []endpoint) {
	classes := uint64(addressClasses)
	if len(endpoints) == 1 {
		classes = 1
	}
	match := terms(of.L4(s.V6, s.Proto), regService.Is(uint64(s.ClusterGroup)), regDSR.Is(1))
	for _, block := range assignSlots(s.Cluster) {
		mask := uint64(block.stride - 1)
		// OVS must find a large block before it tries the smaller ones, or the megaflow would match their bits too.
		priority := uint16(230 - bits.Len64(mask))
		actions := s.pickNodeActions(block.backend, endpoints)
		for class := range classes {
			offset := class ^ class>>1 // both address bits count even if the mask has only one bit
			slot := (uint64(block.first) ^ offset) & mask
			address := s.clientField().IsMasked(of.Num(class), of.Num(classes-1))
			port := of.TCPSrc.IsMasked(of.Num(slot<<1), of.Num(mask<<1))
			flow(l, c, tableServicePart, priority, append(slices.Clip(match), address, port), actions...)
		}
	}
}

// assignSlots divides the slots among the backends, in shares that differ by at most one slot. A backend gets one block
// for each bit of its share, and the largest blocks are assigned first. As in Maglev hashing, each backend has its own
// order of preference, so many slots keep their backend when another backend is added.
func assignSlots(backends []Backend) (blocks []slotBlock) {
	count := slotCount(len(backends))
	taken := make([]bool, count)
	for stride := 1; stride <= count; stride *= 2 {
		size := count / stride
		for i, b := range backends {
			share := count / len(backends)
			if i < count%len(backends) {
				share++
			}
			if share&size == 0 {
				continue
			}
			first := preferredSlot(b, taken[:stride])
			for slot := first; slot < count; slot += stride {
				taken[slot] = true
			}
			blocks = append(blocks, slotBlock{first, stride, i})
		}
	}
	return blocks
}

// preferredSlot returns the first slot that is not taken, in an order that depends only on the address and port of b.
// The number of slots must be a power of two, and one of them must be free.
func preferredSlot(b Backend, taken []bool) int {
	h := fnv.New64a()
	_, _ = h.Write([]byte(b.String()))
	sum := h.Sum64() * 0x9e3779b97f4a7c15 // spreads the last bytes, in which addresses differ, to the high bits
	slot := int(sum>>48) % len(taken)
	step := int(sum>>32&0xffff) | 1
	for taken[slot] {
		slot = (slot + step) % len(taken)
	}
	return slot
}
