package datapath

import "slices"

// Reading compares the Store with a dump of the node that runs concurrently with writes. The dump may show any version
// of a key that is written meanwhile, so the Reading ignores such keys and relies on the results of the writes.
type Reading struct {
	store *Store
	// written holds the keys that were in flight at any time during the Reading. They may have left the Store since.
	written map[Key]bool
	// different holds the dumped objects that differ from the Store's known version, in the order of the dump.
	different []Object
	number    uint64 // see entry.lastReading
}

// BeginReading starts a Reading, and cancels any earlier one. Call it before you request the dump.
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

// Compare compares a part of the dump with the Store and records the differences. They are applied only by End, so that
// all repairs are sent together.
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

// End applies the differences that Compare found, and returns the number of changed keys. Like Store.Load, it treats
// the parts as a complete dump of the kinds that group accepts. It does nothing if the Reading was cancelled.
func (r *Reading) End(group func(Kind) bool) (changed int) {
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
		case group(k.Kind):
			if found[e] == nil {
				outdated = append(outdated, e)
			}
			e.lastReading = r.number
			found[e] = o
		}
	}
	for e := range s.entries.all() {
		absent := e.lastReading != r.number && (e.known != nil || e.state != isKnown)
		if absent && group(e.key.Kind) && !r.written[e.key] {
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
