package datapath

import (
	"iter"

	"github.com/cespare/xxhash/v2"
)

// index is a map from keys to the Store's entries. It stores each entry under a precomputed hash of its key. A plain
// map[Key] would rehash every name whenever it grows, and with a hundred thousand objects each name is a CPU cache
// miss.
type index struct {
	byHash     map[uint64]*entry // by the hash of the key
	collisions map[Key]*entry    // entries whose hash was already in use
	hash       func(Key) uint64
	// newEffectState is the initial state of a new effect's entry. It is notKnown until Store.AllRendered is called.
	newEffectState knownState
}

func newIndex() index {
	return index{byHash: map[uint64]*entry{}, collisions: map[Key]*entry{}, hash: hashOf, newEffectState: notKnown}
}

func hashOf(k Key) uint64 { return xxhash.Sum64String(k.Name) + 31*xxhash.Sum64String(string(k.Kind)) }

// get returns the entry for k, or nil if there is none.
func (x *index) get(k Key) *entry {
	if e := x.byHash[x.hash(k)]; e != nil && e.key == k {
		return e
	}
	return x.collisions[k]
}

// getOrCreate returns the entry for k, and first adds an empty entry if there is none.
func (x *index) getOrCreate(k Key) *entry {
	h := x.hash(k)
	at := x.byHash[h]
	if at != nil && at.key == k {
		return at
	}
	if e := x.collisions[k]; e != nil {
		return e
	}
	e := &entry{key: k}
	if IsEffect(k.Kind) {
		e.effect = true
		e.state = x.newEffectState
	}
	e.candidates = e.inlineCandidate[:0]
	if at == nil {
		x.byHash[h] = e
	} else {
		x.collisions[k] = e
	}
	return e
}

// remove deletes e from the index. It does nothing if e is not in the index.
func (x *index) remove(e *entry) {
	if h := x.hash(e.key); x.byHash[h] == e {
		delete(x.byHash, h)
	} else if x.collisions[e.key] == e {
		delete(x.collisions, e.key)
	}
}

func (x *index) len() int { return len(x.byHash) + len(x.collisions) }

// all iterates over the entries in unspecified order. The caller may remove the current entry.
func (x *index) all() iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		//determinism:ignore the caller is told that the order is any
		for _, e := range x.byHash {
			if !yield(e) {
				return
			}
		}
		//determinism:ignore the caller is told that the order is any
		for _, e := range x.collisions {
			if !yield(e) {
				return
			}
		}
	}
}
