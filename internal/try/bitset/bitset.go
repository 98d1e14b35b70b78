// Package bitset has sets of small numbers, for the Pods and the clients of towtank try.
package bitset

import (
	"iter"
	"math/bits"
	"slices"
)

// Set is a set of Pods or of clients, by their indexes. Only add changes a set; the other methods return a new one.
type Set []uint64

func (s Set) word(i int) uint64 {
	if i < len(s) {
		return s[i]
	}
	return 0
}

func (s Set) Has(i int) bool { return s.word(i/64)&(1<<(i%64)) != 0 }

func (s *Set) Add(i int) {
	if missing := i/64 + 1 - len(*s); missing > 0 {
		*s = append(*s, make(Set, missing)...)
	}
	(*s)[i/64] |= 1 << (i % 64)
}

func (s Set) Or(t Set) Set {
	out := make(Set, max(len(s), len(t)))
	for i := range out {
		out[i] = s.word(i) | t.word(i)
	}
	return out
}

func (s Set) And(t Set) Set {
	out := make(Set, min(len(s), len(t)))
	for i := range out {
		out[i] = s[i] & t[i]
	}
	return out
}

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

func (s Set) Empty() bool { return !slices.ContainsFunc(s, func(w uint64) bool { return w != 0 }) }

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

// First returns the smallest member, or -1.
func (s Set) First() int {
	for i := range s.All() {
		return i
	}
	return -1
}

func Of(i int) (s Set) {
	s.Add(i)
	return s
}

// Refine splits each class that has members both inside and outside a set.
func Refine(classes []Set, by Set) []Set {
	for i, class := range classes {
		var inside, outside uint64
		for k, w := range class {
			inside, outside = inside|w&by.word(k), outside|w&^by.word(k)
		}
		if inside != 0 && outside != 0 {
			classes[i] = class.Without(by)
			classes = append(classes, class.And(by))
		}
	}
	return classes
}
