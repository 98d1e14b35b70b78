package pipeline

import (
	"cmp"
	"math/bits"

	"towtank/agent/config"
	of "towtank/datapath/openflow"
)

// These constants determine how an OpenFlow group spreads connections over Service endpoints.
//
// The lowest bits of dp_hash, the datapath's hash of the connection, pick an endpoint. Each value of these bits is
// called a slot. A slot needs one megaflow, which does not match the source port. The slot counts of any two endpoints
// differ by at most one.
//
// By default, OVS uses the fewest slots that give each bucket one, so an endpoint may get twice the share of another.
// OVS uses exactly n slots if the bucket weights add up to n and one weight is 1. So each weight is a number of slots,
// and a group's first slot gets a bucket of its own. The examples show each bucket as endpoint:weight.
//
//	3 endpoints, 32 slots:    a:1  a:9  b:11  c:11
//
// A group has at most 256 slots (groupBits), and a nested group sees the same bits of the hash. More slots are
// therefore split into subgroups, called parts, among which flows choose by the next bits of the hash:
//
//	group: next bits to reg2 ──▶ 34 ServicePart ──reg2=0──▶ part 0:  a:1  a:18  b:20 … m:20
//	                                           └──reg2=1──▶ part 1:  n:1  n:18  o:20 … z:20
const (
	minSlotsPerEndpoint = 10 // so that one more slot makes a share at most a tenth larger
	groupBits           = 8
)

// maxBuckets is the maximum number of buckets in a group. A bucket takes at most 88 bytes on the wire, and an OpenFlow
// message has at most 65,535 bytes.
const maxBuckets = 600

// slotCount returns the number of hash values (slots) to distribute among n endpoints. It is the smallest power of two
// that gives each endpoint at least minSlotsPerEndpoint of them.
func slotCount(n int) int { return 1 << bits.Len(uint(n*minSlotsPerEndpoint-1)) }

// Parts returns the maximum number of subgroups into which an OpenFlow group with the given number of Service endpoints
// is split, or 0 if it is not split. It uses the limits on the size of a group from the node's configuration.
func (n *Node) Parts(endpoints int) int { return limitsOf(n.Cfg).parts(endpoints) }

// groupLimits limits the size of a group. The values are groupBits and maxBuckets, unless config.Thresholds lowers them
// for a test.
type groupLimits struct {
	bits    uint8
	buckets int
}

func limitsOf(cfg *config.Config) groupLimits {
	var t config.Thresholds
	if cfg != nil {
		t = cfg.Thresholds
	}
	return groupLimits{uint8(cmp.Or(t.GroupBits, groupBits)), cmp.Or(t.Buckets, maxBuckets)}
}

func (g groupLimits) maxSlots() int { return 1 << g.bits }

func (g groupLimits) parts(n int) int {
	if n*minSlotsPerEndpoint <= g.maxSlots() && n <= g.buckets {
		return 0
	}
	return max(slotCount(n)/g.maxSlots(), (n+g.buckets-1)/g.buckets)
}

// addEndpointGroup adds the OpenFlow select group with the given ID, which picks one of the backends. It also adds any
// subgroups that a large group needs. A group without backends refuses connections.
func (s *Service) addEndpointGroup(l *List, cookie uint64, id uint32, backends []Backend) {
	buckets := make([]of.Bucket, len(backends))
	for i, b := range backends {
		buckets[i] = of.Bucket{ID: uint32(i), Weight: 100, Actions: s.Made.bucketActions(s, id, b)}
	}
	switch n := len(buckets); {
	case n == 0:
		s.addGroup(l, id, refuseBucket())
	case s.ByClient:
		s.addHashGroup(l, id, buckets, []of.Field{s.clientField()})
	case n <= s.limits.maxSlots() && n&(n-1) == 0: // a power of two divides OVS's default slots evenly
		s.addGroup(l, id, buckets)
	default:
		s.addWeightedGroup(l, cookie, id, buckets)
	}
}

// singleBucket returns the bucket list of an OpenFlow group that always runs the given actions.
func singleBucket(actions ...of.Action) []of.Bucket {
	return []of.Bucket{{Weight: 100, Actions: actions}}
}

// refuseBucket returns the only bucket of a group that refuses every connection.
func refuseBucket() []of.Bucket {
	return singleBucket(regNoEndpoint.Set(1), of.Resubmit(TableEndpointDNAT))
}

// addWeightedGroup adds the OpenFlow select group with the given ID. It sets the bucket weights so that the values of
// dp_hash are distributed evenly among the endpoints. If that needs more hash values than one group can have, it also
// adds subgroups and the flows that choose among them.
func (s *Service) addWeightedGroup(l *List, cookie uint64, id uint32, endpoints []of.Bucket) {
	n := len(endpoints)
	total := slotCount(n)
	perPart := s.limits.maxSlots()
	parts := make([][]of.Bucket, max(total/perPart, 1))
	slot := 0
	for i, e := range endpoints {
		for end := (i + 1) * total / n; slot < end; {
			weight := min(end-slot, perPart-slot%perPart)
			part := &parts[slot/perPart]
			if len(*part) == 0 {
				*part = make([]of.Bucket, 0, n/len(parts)+3)
				weight = 1
			}
			*part = append(*part, of.Bucket{ID: uint32(len(*part)), Weight: uint16(weight), Actions: e.Actions})
			slot += weight
		}
	}
	if len(parts) == 1 {
		s.addGroup(l, id, parts[0])
		return
	}
	width := uint8(bits.Len(uint(len(parts) - 1)))
	next := of.Move(of.DPHash.Range(s.limits.bits, s.limits.bits+width-1), regPart.Field.Range(0, width-1))
	// The outer group has only one bucket, but it makes the datapath compute the hash.
	s.addGroup(l, id, singleBucket(regPart.Set(0), next, of.Resubmit(tableServicePart)))
	for i, part := range parts {
		partID := s.SubGroups(id, i)
		s.addGroup(l, partID, part)
		flow(l, cookie, tableServicePart, 200, terms(regService.Is(uint64(id)), regPart.Is(uint64(i))),
			of.ToGroup(partID))
	}
}

// addHashGroup adds an OpenFlow select group that picks an endpoint by a hash of the given header fields. If one
// OpenFlow message cannot hold all buckets, the group picks a subgroup instead, which picks the endpoint.
func (s *Service) addHashGroup(l *List, id uint32, endpoints []of.Bucket, fields []of.Field) {
	if len(endpoints) <= s.limits.buckets {
		s.addGroup(l, id, endpoints, fields...)
		return
	}
	var parts []of.Bucket
	firstID := endpoints[0].ID
	// The parts have equal sizes, because with this method a bucket's share is not proportional to its weight.
	count := (len(endpoints) + s.limits.buckets - 1) / s.limits.buckets
	for part := range count {
		buckets := endpoints[part*len(endpoints)/count : (part+1)*len(endpoints)/count]
		for i := range buckets {
			buckets[i].ID += 10000 // OVS hashes the ids with the packet, and the two choices must be independent
		}
		partID := s.SubGroups(id, part)
		s.addGroup(l, partID, buckets, fields...)
		parts = append(parts, of.Bucket{ID: firstID + uint32(part), Weight: uint16(len(buckets)),
			Actions: []of.Action{of.ToGroup(partID)}})
	}
	s.addGroup(l, id, parts, fields...)
}

func (s *Service) clientField() of.Field {
	if s.V6 {
		return of.IPv6Src
	}
	return of.IPSrc
}

// addGroup adds the OpenFlow select group with the given ID and buckets. The group picks a bucket by a hash of the
// given header fields. If no fields are given, it uses dp_hash, the datapath's hash of the connection.
func (s *Service) addGroup(l *List, id uint32, buckets []of.Bucket, fields ...of.Field) {
	spec := of.GroupSpec{ID: id, Type: of.GroupSelect, SelectionMethod: "dp_hash", Buckets: buckets}
	if len(fields) > 0 {
		spec.SelectionMethod = "hash"
		spec.HashFields = fields
	}
	g, err := of.NewGroup(spec)
	if err == nil && s.Made != nil {
		g = s.Made.Shared.Group(g)
	}
	Add(l, g, err)
}
