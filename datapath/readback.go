package datapath

import "slices"

// Forget marks the state on the node as unknown for every key whose kind passes kindFilter. Such a key must be read
// back from the node (see Load) before it is written again. Effects, such as conntrack flushes, cannot be read back,
// and are run again instead.
func (s *Store) Forget(kindFilter func(Kind) bool) {
	for _, e := range s.sortedEntriesOfKinds(kindFilter) {
		e.state = notKnown
		e.superseded = e.superseded || (e.effect && e.inFlight)
		s.updatePending(e)
	}
}

// sortedEntriesOfKinds returns the Store's entries whose kind passes kindFilter, sorted by key.
func (s *Store) sortedEntriesOfKinds(kindFilter func(Kind) bool) []*entry {
	var list []*entry
	for e := range s.entries.all() {
		if kindFilter(e.key.Kind) {
			list = append(list, e)
		}
	}
	slices.SortFunc(list, compareEntries)
	return list
}

// Load updates the Store's record of the node from a dump, and returns the number of keys whose record changed. The
// dump must contain all of the node's objects whose kind passes kindFilter.
//
// Keys of these kinds are recorded as present if they are in the dump, and as absent if they are not. A dumped object
// whose key is new to the Store becomes an orphan (see Orphans). Load skips keys with an op in flight, because the op's
// result will update them.
func (s *Store) Load(dump []Object, kindFilter func(Kind) bool) int {
	r := s.BeginReading()
	r.Compare(dump)
	return r.End(kindFilter)
}

// Withhold suspends the deletion of the object with key k until Reclaim is called. The agent uses Withhold to back off
// after the node has refused to delete an unwanted object. Withhold does nothing if a unit (a named group of objects,
// see Set) wants the object or waits for its deletion.
func (s *Store) Withhold(k Key) {
	e := s.entries.get(k)
	if e == nil || e.known == nil || len(e.candidates) > 0 || len(e.leaving) > 0 {
		return
	}
	e.orphan = true
	s.updatePending(e)
}

// Reclaim undoes Withhold for the object with key k. The object is listed in Orphans again, so that ReleaseOrphans can
// schedule its deletion. Reclaim returns false if the object is gone from the node, or is now wanted or already
// scheduled for deletion.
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

// Orphans returns the orphans for which the filter returns true, sorted by key. A nil filter accepts all orphans.
// The filter is called in an unspecified order.
func (s *Store) Orphans(filter func(Object) bool) []Object {
	var objs []Object
	for _, e := range s.sortedOrphans(filter) {
		objs = append(objs, e.known)
	}
	return objs
}

// sortedOrphans filters before it sorts, because nearly all objects of a restarted agent are orphans at first.
func (s *Store) sortedOrphans(filter func(Object) bool) []*entry {
	var list []*entry
	//determinism:ignore the filter only tests an object, and the list is sorted below
	for e := range s.orphans {
		if filter == nil || filter(e.known) {
			list = append(list, e)
		}
	}
	slices.SortFunc(list, compareEntries)
	return list
}

// Unowned returns the objects on the node that belong to no unit (a named group of objects, see Set). These are the
// objects in Orphans, the released orphans that wait for deletion, and the orphans whose deletion failed. The order is
// unspecified.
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

// GiveOrphan makes the named unit responsible for deleting the orphan with key k. An orphan is an unwanted object that
// a dump found, and a unit is a named group of objects (see Set). The orphan is then deleted together with the unit's
// other changes, and is delayed if they are. GiveOrphan returns false if the orphan or the unit does not exist.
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

// ReleaseOrphans schedules the deletion of orphans, the unwanted objects that a dump found on the node. It selects the
// orphans for which the filter returns true, or all orphans if the filter is nil. The filter is called in an
// unspecified order. ReleaseOrphans returns the number of selected orphans.
func (s *Store) ReleaseOrphans(filter func(Object) bool) int {
	released := s.sortedOrphans(filter)
	for _, e := range released {
		e.orphan = false
		delete(s.orphans, e)
		s.updatePending(e)
	}
	return len(released)
}
