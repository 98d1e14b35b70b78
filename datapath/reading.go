package datapath

import "slices"

// Reading is a dump of the node that may cross writes. The dump shows any version of a key that is written meanwhile,
// so only the result of that write counts.
type Reading struct {
	store *Store
	// written has the keys that were in flight at some time. They may have left the Store since.
	written map[Key]bool
	// different has the objects of the dump that are not known like that, in the order of the dump.
	different []Object
	number    uint64 // see entry.read
}

// BeginReading must be called before the dump is requested. It cancels an earlier Reading.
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

// Cancel drops the Reading without changing what is known.
func (r *Reading) Cancel() {
	if r.store.reading == r {
		r.store.reading = nil
	}
}

// Compare takes a part of the dump. Nothing changes before End, so that all repairs are sent together.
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

// End takes the parts as a dump of all objects of the kinds in group, see Store.Load. It does nothing if the Reading
// was cancelled.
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
