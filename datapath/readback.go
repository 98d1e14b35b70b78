package datapath

import (
	"maps"
	"slices"
)

// Forget makes everything of the kinds not known: it is read back before it is touched.
func (s *Store) Forget(group func(Kind) bool) {
	for _, e := range s.sortedEntriesOfKinds(group) {
		e.state = notKnown
		e.superseded = e.superseded || (e.effect && e.inFlight)
		s.updatePending(e)
	}
}

// sortedEntriesOfKinds returns the entries of the kinds, sorted by key.
func (s *Store) sortedEntriesOfKinds(group func(Kind) bool) []*entry {
	var list []*entry
	for e := range s.entries.all() {
		if group(e.key.Kind) {
			list = append(list, e)
		}
	}
	slices.SortFunc(list, compareEntries)
	return list
}

// Load takes a dump of all objects of the kinds in group: what it names is known, and what it does
// not name is known to be absent. Keys in flight are left alone: their result comes. Objects that no
// unit wants become orphans. It returns the number of keys whose known version changed.
func (s *Store) Load(dump []Object, group func(Kind) bool) int {
	r := s.BeginReading()
	r.Compare(dump)
	return r.End(group)
}

// Withhold has an object that no unit wants, and whose deletion was refused, stay until Reclaim. A key that a unit
// wants, or is giving up, is left alone.
func (s *Store) Withhold(k Key) {
	e := s.entries.get(k)
	if e == nil || e.known == nil || len(e.candidates) > 0 || len(e.leaving) > 0 {
		return
	}
	e.orphan = true
	s.updatePending(e)
}

// Reclaim makes a withheld object an orphan again. It reports whether it is still there and nobody wants it.
func (s *Store) Reclaim(k Key) bool {
	e := s.entries.get(k)
	if e == nil || !e.orphan || e.known == nil {
		return false
	}
	s.orphans[e] = struct{}{}
	return true
}

func (s *Store) isOrphan(e *entry) bool {
	_, is := s.orphans[e]
	return is
}

// Orphans returns the objects that a dump showed and nobody wants, sorted by key.
func (s *Store) Orphans() []Object {
	var objs []Object
	for e := range s.orphans {
		objs = append(objs, e.known)
	}
	SortObjects(objs)
	return objs
}

// Unowned returns what is on the node and of no unit: orphans, what waits to be deleted, and what could not be. The
// order is any.
func (s *Store) Unowned() []Object {
	var objs []Object
	//determinism:ignore the caller is told that the order is any
	for e := range s.unowned {
		objs = append(objs, e.known)
	}
	return objs
}

// Answers counts the results and dumps that were taken in: as long as it is the same, so is what is known of the node.
func (s *Store) Answers() uint64 { return s.resultCount }

// GiveOrphan makes an orphan something that a unit gave up: it goes with the unit's other changes, or waits with them.
// It reports whether there is such an orphan and such a unit.
func (s *Store) GiveOrphan(k Key, unit string) bool {
	e := s.entries.get(k)
	u := s.units[unit]
	if e == nil || u == nil || !s.isOrphan(e) {
		return false
	}
	delete(s.orphans, e)
	e.orphan = false
	e.leaving = append(e.leaving, u)
	u.givenUp = append(u.givenUp, e)
	s.updatePending(e)
	return true
}

// ReleaseOrphans lets the orphans that take accepts be deleted; it returns how many.
func (s *Store) ReleaseOrphans(take func(Object) bool) int {
	if len(s.orphans) == 0 {
		return 0
	}
	n := 0
	for _, e := range slices.SortedFunc(maps.Keys(s.orphans), compareEntries) {
		if take != nil && !take(e.known) {
			continue
		}
		e.orphan = false
		delete(s.orphans, e)
		s.updatePending(e)
		n++
	}
	return n
}
