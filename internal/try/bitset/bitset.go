// Package bitset implements sets of small non-negative integers. towtank try uses them for the indexes of Pods and
// clients.
package bitset

import (
	"iter"
	"math/bits"
	"slices"
)

// Set is a set of indexes, stored as a bitmap. The zero value is empty. Only Add modifies a set; the set operations
// return a new one.
type Set []uint64

func (s Set) word(i int) uint64 {
	if i < len(s) {
		return s[i]
	}
	return 0
}

// Has reports whether i is in s.
func (s Set) Has(i int) bool { return s.word(i/64)&(1<<(i%64)) != 0 }

// Add inserts i into s.
func (s *Set) Add(i int) {
	if missing := i/64 + 1 - len(*s); missing > 0 {
		*s = append(*s, make(Set, missing)...)
	}
	(*s)[i/64] |= 1 << (i % 64)
}

// Or returns the union of s and t.
func (s Set) Or(t Set) Set {
	out := make(Set, max(len(s), len(t)))
	for i := range out {
		out[i] = s.word(i) | t.word(i)
	}
	return out
}

// And returns the intersection of s and t.
func (s Set) And(t Set) Set {
	out := make(Set, min(len(s), len(t)))
	for i := range out {
		out[i] = s[i] & t[i]
	}
	return out
}

// Without returns the members of s that are not in t.
func (s Set) Without(t Set) Set {
	out := make(Set, len(s))
	for i := range out {
		out[i] = s[i] &^ t.word(i)
	}
	return out
}

// Contains reports whether s has all members of t.
func (s Set) Contains(t Set) bool {
	for i, w := range slices.Backward(t) { // the last word is the one most likely to have members
		if w&^s.word(i) != 0 {
			return false
		}
	}
	return true
}

// Empty reports whether s has no members.
func (s Set) Empty() bool { return !slices.ContainsFunc(s, func(w uint64) bool { return w != 0 }) }

// Len returns the number of members.
func (s Set) Len() (n int) {
	for _, w := range s {
		n += bits.OnesCount64(w)
	}
	return n
}

// All yields the members in ascending order.
func (s Set) All() iter.Seq[int] {
	return func(yield func(int) bool) {
		for i, w := range s {
			for ; w != 0; w &= w - 1 {
				if !yield(64*i + bits.TrailingZeros64(w)) {
					return
				}
			}
		}
	}
}

// First returns the smallest member, or -1 if s is empty.
func (s Set) First() int {
	for i := range s.All() {
		return i
	}
	return -1
}

// Of returns the set that contains only i.
func Of(i int) (s Set) {
	s.Add(i)
	return s
}

// Refine splits each set in classes that lies partly inside and partly outside splitter. The outside part replaces the
// original set in the slice, and the inside part is appended. Refine returns the updated slice.
func Refine(classes []Set, splitter Set) []Set {
	for i, class := range classes {
		var inside, outside uint64
		for k, w := range class {
			inside, outside = inside|w&splitter.word(k), outside|w&^splitter.word(k)
		}
		if inside != 0 && outside != 0 {
			classes[i] = class.Without(splitter)
			classes = append(classes, class.And(splitter))
		}
	}
	return classes
}
