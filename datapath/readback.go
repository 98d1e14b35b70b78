package datapath

import (
	"maps"
	"slices"
)

// Forget marks the state of all keys as unknown if group accepts their kind. They must be read back from the node
// before they are written again.
func (s *Store) Forget(group func(Kind) bool) {
	for _, e := range s.sortedEntriesOfKinds(group) {
		e.state = notKnown
		e.superseded = e.superseded || (e.effect && e.inFlight)
		s.updatePending(e)
	}
}

// sortedEntriesOfKinds returns the entries whose kind group accepts, sorted by key.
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

// Load updates the Store from a complete dump of the kinds that group accepts. Objects in the dump become known, and
// other keys of these kinds become known to be absent. Keys with an op in flight are skipped, because the op's result
// will update them. Objects that are new to the Store become orphans. Load returns the number of keys whose known
// version changed.
func (s *Store) Load(dump []Object, group func(Kind) bool) int {
	r := s.BeginReading()
	r.Compare(dump)
	return r.End(group)
}

// Withhold suspends the deletion of the object with key k until Reclaim is called. The agent uses it to back off after
// the node has refused to delete an object that belongs to no unit. It does nothing if a unit wants the key or is
// giving it up.
func (s *Store) Withhold(k Key) {
	e := s.entries.get(k)
	if e == nil || e.known == nil || len(e.candidates) > 0 || len(e.leaving) > 0 {
		return
	}
	e.orphan = true
	s.updatePending(e)
}

// Reclaim undoes Withhold: the object with key k becomes an orphan again, so that ReleaseOrphans can schedule its
// deletion. It returns false if the object is gone or a unit now wants it.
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

// Orphans returns the objects that a dump found and no unit wants, and that wait for ReleaseOrphans, sorted by key.
func (s *Store) Orphans() []Object {
	var objs []Object
	for e := range s.orphans {
		objs = append(objs, e.known)
	}
	SortObjects(objs)
	return objs
}

// Unowned returns the objects on the node that belong to no unit, in unspecified order. They are the orphans, the
// released orphans that wait for deletion, and the objects whose deletion failed.
func (s *Store) Unowned() []Object {
	var objs []Object
	//determinism:ignore the caller is told that the order is any
	for e := range s.unowned {
		objs = append(objs, e.known)
	}
	return objs
}

// Answers returns how many batches of op results and dumps the Store has processed. While this number stays the same,
// the Store has learned nothing new about the node.
func (s *Store) Answers() uint64 { return s.resultCount }

// GiveOrphan assigns the orphan with key k to unit, as if the unit had given it up. The object is then deleted with the
// unit's other changes, and is delayed if they are. It returns false if the orphan or the unit does not exist.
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

// ReleaseOrphans schedules the deletion of the orphans that take accepts, or of all orphans if take is nil. It returns
// their number.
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
