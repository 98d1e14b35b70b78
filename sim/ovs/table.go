package ovs

import (
	"slices"
	"strings"

	"towtank/datapath/openflow"
)

// rule is an installed flow, with its compiled match and its counters.
type rule struct {
	flow         *openflow.Flow
	values       []uint64  // the required value for each word of the subtable's mask
	inlineValues [6]uint64 // backing array for a short values slice, to save an allocation
	hash         uint64
	next         *rule // the next rule with the same hash
	sub          *subtable
	clause       bool // its actions are conjunctions
	learned      bool
	removed      bool
	learnedIn    uint32 // the traceStart.generation in which a traced packet learned the flow, or 0
	packets      uint64
	created      int64 // Unix nanoseconds; reset when a learned flow is learned again
	lastUsed     int64 // Unix nanoseconds of the last matching packet
}

// subtable holds the rules of an OpenFlow table that match on the same bits of a packet, and therefore share one mask.
// The rules are indexed by the hash of their match values.
type subtable struct {
	mask           []maskWord
	id             string
	rules          map[uint64]*rule
	priorityCounts map[uint16]int // number of rules of each priority
	maxPriority    uint16
}

// table is one OpenFlow table, implemented by tuple space search:
//
//	table ── subtables, one for each mask, the highest priority first
//	          └─ hash of the masked words ── chain of rules, the highest priority first
//
// A lookup visits the subtables in order, and stops when no remaining subtable has a higher priority than the best rule
// found. Without conjunctions, it therefore takes at most one hash lookup per mask, regardless of the number of rules.
type table struct {
	subtables []*subtable // sorted by descending maxPriority, then by id
	byMask    map[string]*subtable
	size      int
	// clauses is the number of rules that are conjunction clauses. matchedClauses is scratch space for a lookup: it
	// maps a conjunction ID to a bitmap of the clauses that the packet matches.
	clauses        int
	matchedClauses map[uint32]uint64
}

// lookup returns the highest-priority rule that matches the packet fields k, or nil. OpenFlow leaves ties undefined;
// lookup breaks them deterministically. A table with conjunctions follows other rules; see lookupConjunctive.
func (t *table) lookup(k *key) *rule {
	if t.clauses > 0 {
		return t.lookupConjunctive(k)
	}
	var best *rule
	for _, s := range t.subtables {
		if best != nil && best.flow.Priority() >= s.maxPriority {
			break
		}
		if r := s.lookup(k); r != nil && (best == nil || r.flow.Priority() > best.flow.Priority()) {
			best = r
		}
	}
	return best
}

func (s *subtable) lookup(k *key) *rule {
	h := hashInit
	for _, m := range s.mask {
		h = mix(h, k[m.word]&m.bits)
	}
chain:
	for r := s.rules[h]; r != nil; r = r.next {
		for i, m := range s.mask {
			if k[m.word]&m.bits != r.values[i] {
				continue chain
			}
		}
		return r
	}
	return nil
}

const hashInit uint64 = 0x9e3779b97f4a7c15

func mix(h, v uint64) uint64 {
	h ^= v
	h *= 0xff51afd7ed558ccd
	return h ^ h>>32
}

func hashOf(values []uint64) uint64 {
	h := hashInit
	for _, v := range values {
		h = mix(h, v)
	}
	return h
}

// find returns the rule with exactly the given mask, values and priority, or nil.
func (t *table) find(mask []maskWord, values []uint64, priority uint16) *rule {
	var buf [keyWords * 9]byte
	s := t.byMask[string(maskID(buf[:0], mask))]
	if s == nil {
		return nil
	}
	for r := s.rules[hashOf(values)]; r != nil; r = r.next {
		if r.flow.Priority() == priority && slices.Equal(r.values, values) {
			return r
		}
	}
	return nil
}

// insert adds rule r to the subtable for the given match mask, and creates that subtable if necessary. It keeps no
// reference to the slice mask.
func (t *table) insert(r *rule, mask []maskWord) {
	var buf [keyWords * 9]byte
	id := maskID(buf[:0], mask)
	s := t.byMask[string(id)]
	if s == nil {
		s = &subtable{
			mask:           slices.Clone(mask),
			id:             string(id),
			rules:          map[uint64]*rule{},
			priorityCounts: map[uint16]int{},
		}
		if t.byMask == nil {
			t.byMask = map[string]*subtable{}
			t.matchedClauses = map[uint32]uint64{}
		}
		t.byMask[s.id] = s
		t.subtables = append(t.subtables, s)
	}
	r.sub = s
	r.hash = hashOf(r.values)
	at := s.rules[r.hash]
	if at == nil || at.flow.Priority() < r.flow.Priority() {
		r.next = at
		s.rules[r.hash] = r
	} else {
		for at.next != nil && at.next.flow.Priority() >= r.flow.Priority() {
			at = at.next
		}
		r.next, at.next = at.next, r
	}
	t.size++
	if r.clause {
		t.clauses++
	}
	s.priorityCounts[r.flow.Priority()]++
	if s.maxPriority < r.flow.Priority() || len(s.priorityCounts) == 1 {
		s.maxPriority = r.flow.Priority()
		t.sort()
	}
}

// remove removes r from its subtable, and deletes the subtable if it becomes empty.
func (t *table) remove(r *rule) {
	s := r.sub
	if at := s.rules[r.hash]; at == r {
		if r.next == nil {
			delete(s.rules, r.hash)
		} else {
			s.rules[r.hash] = r.next
		}
	} else {
		for at.next != r {
			at = at.next
		}
		at.next = r.next
	}
	r.next = nil
	r.sub = nil
	t.size--
	if r.clause {
		t.clauses--
	}
	p := r.flow.Priority()
	s.priorityCounts[p]--
	if s.priorityCounts[p] > 0 {
		return
	}
	delete(s.priorityCounts, p)
	if len(s.priorityCounts) == 0 {
		delete(t.byMask, s.id)
		t.subtables = slices.DeleteFunc(t.subtables, func(x *subtable) bool { return x == s })
		return
	}
	if p == s.maxPriority {
		s.maxPriority = 0
		for q := range s.priorityCounts {
			s.maxPriority = max(s.maxPriority, q)
		}
		t.sort()
	}
}

func (t *table) sort() {
	slices.SortFunc(t.subtables, func(a, b *subtable) int {
		if a.maxPriority != b.maxPriority {
			return int(b.maxPriority) - int(a.maxPriority)
		}
		return strings.Compare(a.id, b.id)
	})
}

func maskID(b []byte, mask []maskWord) []byte {
	for _, m := range mask {
		b = append(b, m.word)
		for s := 56; s >= 0; s -= 8 {
			b = append(b, byte(m.bits>>uint(s)))
		}
	}
	return b
}
