package datapath

import "slices"

// Reading is a comparison of the Store with a dump of the node, during which writes may continue. If a key is written
// during the dump, the dump may show any version of its object. So the comparison ignores such keys, and the Store
// relies on the results of the writes.
type Reading struct {
	store *Store
	// written holds the keys that were in flight at any time during the Reading. They may have left the Store since.
	written map[Key]bool
	// different holds the dumped objects that differ from the Store's known version, in the order of the dump.
	different []Object
	number    uint64 // see entry.lastReading
}

// BeginReading starts a comparison of the Store with a dump of the node, and cancels any earlier comparison. Call it
// before you request the dump.
func (s *Store) BeginReading() *Reading {
	s.readingCount++
	s.reading = &Reading{store: s, written: map[Key]bool{}, number: s.readingCount}
	for e := s.pendingHead; e != nil; e = e.next {
		if e.inFlight {
			s.reading.written[e.key] = true
		}
	}
	return s.reading
}

// Cancel abandons the Reading without changing the Store's known state.
func (r *Reading) Cancel() {
	if r.store.reading == r {
		r.store.reading = nil
	}
}

// Compare compares a part of the dump with the Store and records the differences. The Store is updated only when End is
// called, so that all repairs are sent together.
func (r *Reading) Compare(part []Object) {
	for _, o := range part {
		e := r.store.entries.get(o.Key())
		if e != nil {
			e.lastReading = r.number
		}
		if e == nil || e.state != isKnown || !sameText(e.known, o) {
			r.different = append(r.different, o)
		}
	}
}

// End finishes the Reading, and updates the Store with the differences that Compare found. It returns the number of
// changed keys. It does nothing if the Reading was cancelled.
//
// The dump must be complete for the kinds that pass kindFilter. A key of such a kind is recorded as absent if it was
// neither in the dump nor written during the Reading.
func (r *Reading) End(kindFilter func(Kind) bool) (changed int) {
	s := r.store
	if s.reading != r {
		return 0
	}
	s.reading = nil
	s.resultCount++
	var outdated []*entry
	found := map[*entry]Object{}
	for _, o := range r.different {
		k := o.Key()
		switch e := s.entries.get(k); {
		case r.written[k]:
		case e == nil:
			e = s.entries.getOrCreate(k)
			e.known = o
			e.orphan = true
			e.unowned = true
			e.leftover = true
			e.lastReading = r.number
			s.orphans[e] = struct{}{}
			s.unowned[e] = struct{}{}
			changed++
		case kindFilter(k.Kind):
			if found[e] == nil {
				outdated = append(outdated, e)
			}
			e.lastReading = r.number
			found[e] = o
		}
	}
	for e := range s.entries.all() {
		absent := e.lastReading != r.number && (e.known != nil || e.state != isKnown)
		if absent && kindFilter(e.key.Kind) && !r.written[e.key] {
			outdated = append(outdated, e)
		}
	}
	slices.SortFunc(outdated, compareEntries)
	for _, e := range outdated {
		e.known = found[e]
		e.state = isKnown
		s.updatePending(e)
	}
	return changed + len(outdated)
}
