package datapath

import (
	"cmp"
	"slices"
	"strings"
)

// The Store knows, per key, what is wanted and what is there:
//
//	unit A ──candidate──┐                     ┌── known: the acknowledged text, absent, or not known
//	unit B ──candidate──┼──▶ entry (one key) ─┤
//	unit C ──candidate──┘      first wins     └── pending: wanted differs from known
//
// Units that share an object are all candidates for its key: nobody counts references. A candidate whose text differs
// from the winner's waits, and takes over when the winner goes. An entry that nobody wants and that is known to be
// absent is forgotten.
//
// An op goes from known to wanted: Pending lists the ops, Sent marks them as in flight, Answered takes their results.
// Without an answer an object is not known: it is read back (Load) before it is touched again. Effects, such as the
// connections that must be flushed, go the same way, but no unit waits for them: see IsEffect.
type Store struct {
	entries index
	units   map[string]*unit
	// pendingHead and last are the ends of the list of pending entries, in the order in which they became so.
	pendingHead, pendingTail *entry
	pending                  int
	// orphans are entries that a dump showed and no unit ever wanted. They stay until ReleaseOrphans, which the loop
	// calls when every source was heard: before that, the unit that wants them may just not be known yet.
	orphans map[*entry]struct{}
	// unowned are all entries that are on the node and belong to no unit, the orphans among them.
	unowned map[*entry]struct{}
	// resultCount counts the results and dumps that came from the node.
	resultCount uint64
	// reading is the dump that is under way, if any. readings counts them.
	reading      *Reading
	readingCount uint64
	// realised collects, for TakeRealised, the units that have nothing pending any more.
	realised map[string]bool
}

// Precedence orders the candidates for one key: the lowest Age wins, then the lowest unit name.
// Age is a creation time in seconds; sandboxes use negative ages so that the newest wins.
type Precedence struct {
	Age int64
}

type candidate struct {
	unit *unit
	obj  Object
}

type entry struct {
	key             Key
	candidates      []candidate  // sorted by rank; the first is what is wanted
	inlineCandidate [1]candidate // room for the one candidate that most entries have, to save an allocation
	// leaving are the units that gave the key up and wait for that to be known.
	leaving     []*unit
	known       Object // what is on the node; nil: nothing is, if state is isKnown
	state       knownState
	inFlight    bool // an op for the key is in a Change that has no result yet
	orphan      bool // held back: no unit wants it, and not all sources were heard or its deletion was refused
	pending     bool
	unowned     bool   // it is in the Store's unowned
	stillWanted bool   // only during Set: the unit still wants the key
	effect      bool   // see IsEffect
	sent        Object // what the op in flight wants, if it is an effect
	// superseded is set if an effect was changed or forgotten while its op was in flight: the answer does not settle
	// it.
	superseded  bool
	leftover    bool   // see Op.Leftover
	lastReading uint64 // the number of the last Reading that has shown it
	// prev and next are the neighbours in the list of pending entries.
	prev, next *entry
}

type knownState uint8

const (
	isKnown  knownState = iota
	notKnown            // it may or may not be there: read back before the next op
)

type unit struct {
	name      string
	nameSlice []string // just its name: Units of all ops that belong to no other unit, to save an allocation for each
	rank      Precedence
	keys      []*entry // wanted
	givenUp   []*entry // not wanted any more, but still on the node for the unit
	pending   int
	removed   bool // it wants nothing: it is forgotten when nothing is pending
}

// NewStore returns an empty Store: nothing wanted, nothing known to be there.
func NewStore() *Store {
	return &Store{
		entries: newIndex(), units: map[string]*unit{},
		orphans: map[*entry]struct{}{}, unowned: map[*entry]struct{}{}, realised: map[string]bool{},
	}
}

// Set replaces what the unit wants. Objects with one key must not occur twice. It reports whether
// anything changed for the unit.
func (s *Store) Set(name string, rank Precedence, objs []Object) bool {
	u := s.units[name]
	if u == nil {
		if len(objs) == 0 {
			s.realised[name] = true
			return false
		}
		u = &unit{name: name, nameSlice: []string{name}}
		s.units[name] = u
	}
	reranked := u.rank != rank
	u.rank = rank
	u.removed = false
	next := make([]*entry, len(objs))
	for i, o := range objs {
		next[i] = s.entries.getOrCreate(o.Key())
		next[i].stillWanted = true
	}
	var dropped []*entry
	for _, e := range u.keys {
		if !e.stillWanted {
			dropped = append(dropped, e)
		}
	}
	for _, e := range next {
		e.stillWanted = false
	}
	slices.SortFunc(dropped, compareEntries)
	for _, e := range dropped {
		s.removeCandidate(e, u)
	}
	changed := len(dropped) > 0
	u.keys = next
	for i, o := range objs {
		if s.addCandidate(u, next[i], o, reranked) {
			changed = true
		}
	}
	if len(u.keys) == 0 {
		u.removed = true
	}
	s.noteRealised(u)
	return changed
}

// Remove makes the unit want nothing.
func (s *Store) Remove(name string) bool { return s.Set(name, Precedence{}, nil) }

// addCandidate records one candidate.
func (s *Store) addCandidate(u *unit, e *entry, o Object, reranked bool) bool {
	if e.orphan {
		e.orphan = false
		delete(s.orphans, e)
	}
	e.leftover = false
	changed := true
	if i := e.candidateIndex(u); i >= 0 {
		changed = !sameText(e.candidates[i].obj, o)
		// Also if the text is the same: an object can carry more than its text (the far side of a link).
		e.candidates[i].obj = o
		if !changed {
			if reranked {
				e.sortCandidates()
				s.updatePending(e)
			}
			return false
		}
		e.sortCandidates()
	} else {
		if l := slices.Index(e.leaving, u); l >= 0 {
			e.leaving = slices.Delete(e.leaving, l, l+1)
			u.removeGivenUp(e)
			if e.pending {
				e.addPending(u, -1)
			}
		}
		e.candidates = append(e.candidates, candidate{u, o})
		if e.pending {
			e.addPending(u, 1)
		}
		e.sortCandidates()
	}
	s.updatePending(e)
	return changed
}

// removeCandidate makes the unit give a key up. If the unit's object was the one on the node, the unit stays attached to the key
// until the object is gone or replaced.
func (s *Store) removeCandidate(e *entry, u *unit) {
	i := e.candidateIndex(u)
	if i < 0 {
		return
	}
	if i == 0 && e.effect && e.state == notKnown && e.known == nil {
		e.known = e.candidates[i].obj // says which connections are still to be read
	}
	wasWinner := i == 0
	e.candidates = slices.Delete(e.candidates, i, i+1)
	if !wasWinner {
		if e.pending {
			e.addPending(u, -1)
		}
		return
	}
	e.leaving = append(e.leaving, u)
	u.givenUp = append(u.givenUp, e)
	s.updatePending(e)
}

// addPending adds n to the pending keys of a unit, unless the key is an effect.
func (e *entry) addPending(u *unit, n int) {
	if !e.effect {
		u.pending += n
	}
}

func (u *unit) removeGivenUp(e *entry) {
	if i := slices.Index(u.givenUp, e); i >= 0 {
		u.givenUp = slices.Delete(u.givenUp, i, i+1)
	}
}

func (e *entry) candidateIndex(u *unit) int {
	for i := range e.candidates {
		if e.candidates[i].unit == u {
			return i
		}
	}
	return -1
}

func (e *entry) sortCandidates() {
	if len(e.candidates) < 2 {
		return
	}
	slices.SortFunc(e.candidates, func(a, b candidate) int {
		if c := cmp.Compare(a.unit.rank.Age, b.unit.rank.Age); c != 0 {
			return c
		}
		return strings.Compare(a.unit.name, b.unit.name)
	})
}

func compareEntries(a, b *entry) int { return a.key.Compare(b.key) }

func sortedEntries(list []*entry) []*entry {
	return slices.SortedFunc(slices.Values(list), compareEntries)
}

func (e *entry) wanted() Object {
	if len(e.candidates) == 0 {
		return nil
	}
	return e.candidates[0].obj
}

func sameText(a, b Object) bool {
	return a == b || (a != nil && b != nil && a.String() == b.String())
}

// updatePending finds out whether an entry is pending, now that wanted or known may have changed, and counts that for its
// units.
func (s *Store) updatePending(e *entry) {
	w := e.wanted()
	e.superseded = e.superseded || (e.effect && e.inFlight && !sameText(w, e.sent))
	pending := e.inFlight || e.state != isKnown || (w == nil) != (e.known == nil) || (w != nil && !sameText(w, e.known))
	if e.orphan {
		pending = false
	}
	if pending && !e.pending {
		s.linkPending(e)
		for _, c := range e.candidates {
			e.addPending(c.unit, 1)
		}
		for _, u := range e.leaving {
			e.addPending(u, 1)
		}
	}
	if !pending {
		wasPending := e.pending
		if wasPending {
			s.unlinkPending(e)
		}
		for _, c := range e.candidates {
			if wasPending && !e.effect {
				c.unit.pending--
				s.noteRealised(c.unit)
			}
		}
		leaving := e.leaving
		e.leaving = nil
		for _, u := range leaving {
			u.removeGivenUp(e)
			if e.effect {
				continue
			}
			if wasPending {
				u.pending--
			}
			s.noteRealised(u)
		}
		if w == nil && e.known == nil && e.state == isKnown {
			s.entries.remove(e)
			delete(s.orphans, e)
		}
	}
	if unowned := e.known != nil && len(e.candidates) == 0 && len(e.leaving) == 0; unowned != e.unowned {
		e.unowned = unowned
		if unowned {
			s.unowned[e] = struct{}{}
		} else {
			delete(s.unowned, e)
		}
	}
}

// linkPending appends an entry to the list of pending ones.
func (s *Store) linkPending(e *entry) {
	e.pending = true
	s.pending++
	e.prev = s.pendingTail
	e.next = nil
	if s.pendingTail == nil {
		s.pendingHead = e
	} else {
		s.pendingTail.next = e
	}
	s.pendingTail = e
}

// unlinkPending takes an entry out of the list of pending ones.
func (s *Store) unlinkPending(e *entry) {
	e.pending = false
	s.pending--
	if e.prev == nil {
		s.pendingHead = e.next
	} else {
		e.prev.next = e.next
	}
	if e.next == nil {
		s.pendingTail = e.prev
	} else {
		e.next.prev = e.prev
	}
	e.prev = nil
	e.next = nil
}

// noteRealised notes a unit that has nothing pending, and forgets one that wants nothing either.
func (s *Store) noteRealised(u *unit) {
	if u.pending > 0 {
		return
	}
	s.realised[u.name] = true
	if u.removed && s.units[u.name] == u {
		delete(s.units, u.name)
	}
}

// largeMapSize is from how many entries on an emptied map is replaced: a map keeps the size that it once had,
// and clearing it costs that size.
const largeMapSize = 4096

// TakeRealised returns the units that came to have nothing pending since the last call, sorted.
// A unit that was removed is named once its objects are gone.
func (s *Store) TakeRealised() []string {
	if len(s.realised) == 0 {
		return nil
	}
	var names []string
	for n := range s.realised {
		if u := s.units[n]; u == nil || u.pending == 0 {
			names = append(names, n)
		}
	}
	if len(s.realised) >= largeMapSize {
		s.realised = map[string]bool{}
	} else {
		clear(s.realised)
	}
	slices.Sort(names)
	return names
}

// Realised reports whether everything that the unit wants is there, and what it gave up is gone.
// A unit that the Store does not have is realised.
func (s *Store) Realised(name string) bool {
	u := s.units[name]
	return u == nil || u.pending == 0
}

// Has reports whether the unit wants or still holds anything.
func (s *Store) Has(name string) bool { return s.units[name] != nil }

// Units returns the names of all units, sorted.
func (s *Store) Units() []string {
	names := make([]string, 0, len(s.units))
	for n := range s.units {
		names = append(names, n)
	}
	slices.Sort(names)
	return names
}

// Objects returns what the unit wants, sorted by key.
func (s *Store) Objects(name string) []Object {
	u := s.units[name]
	if u == nil {
		return nil
	}
	var objs []Object
	for _, e := range sortedEntries(u.keys) {
		if i := e.candidateIndex(u); i >= 0 {
			objs = append(objs, e.candidates[i].obj)
		}
	}
	return objs
}

// OnNode returns, in any order, the objects that are on the node for a unit, as they are there: also old versions, and
// what the unit has given up but is not deleted yet. For an object without an answer it is the version known last.
func (s *Store) OnNode(name string) []Object {
	u := s.units[name]
	if u == nil {
		return nil
	}
	var objs []Object
	for _, keys := range [2][]*entry{u.keys, u.givenUp} {
		for _, e := range keys {
			if e.known != nil {
				objs = append(objs, e.known)
			}
		}
	}
	return objs
}

// Waiting returns the keys for which the unit is a candidate with another text than the winner's.
func (s *Store) Waiting(name string) []Key {
	u := s.units[name]
	if u == nil {
		return nil
	}
	var keys []Key
	for _, e := range u.keys {
		if i := e.candidateIndex(u); i > 0 && !sameText(e.candidates[i].obj, e.candidates[0].obj) {
			keys = append(keys, e.key)
		}
	}
	slices.SortFunc(keys, Key.Compare)
	return keys
}

// Known returns the acknowledged object of a key, nil if it is absent or not known.
func (s *Store) Known(k Key) Object {
	if e := s.entries.get(k); e != nil && e.state == isKnown {
		return e.known
	}
	return nil
}

// Placed reports whether an object is wanted for a key, and one is on the node or an op for it is in flight.
func (s *Store) Placed(k Key) bool {
	e := s.entries.get(k)
	return e != nil && e.wanted() != nil && (e.inFlight || (e.state == isKnown && e.known != nil))
}

// Leaving reports whether no object is wanted for a key, and the deletion of one is not acknowledged yet.
func (s *Store) Leaving(k Key) bool {
	e := s.entries.get(k)
	return e != nil && e.pending && e.wanted() == nil
}

// Wanted returns the object that is wanted for a key, nil if none.
func (s *Store) Wanted(k Key) Object {
	if e := s.entries.get(k); e != nil {
		return e.wanted()
	}
	return nil
}

// Len returns the number of keys that are wanted, known to be there, or not settled. With nothing
// pending and no orphans, that is the number of objects wanted.
func (s *Store) Len() int { return s.entries.len() }

// Count returns how many objects of each kind are wanted.
func (s *Store) Count() map[Kind]int {
	n := map[Kind]int{}
	for e := range s.entries.all() {
		if e.wanted() != nil {
			n[e.key.Kind]++
		}
	}
	return n
}

// Desired returns everything wanted, sorted by key.
func (s *Store) Desired() []Object { return s.DesiredWhere(func(Key) bool { return true }) }

// DesiredWhere returns the wanted objects whose keys satisfy a condition, sorted by key.
func (s *Store) DesiredWhere(take func(Key) bool) []Object {
	var objs []Object
	for e := range s.entries.all() {
		if w := e.wanted(); w != nil && take(e.key) {
			objs = append(objs, w)
		}
	}
	SortObjects(objs)
	return objs
}

// Pending returns the ops that lead from known to wanted, in the order in which they became pending. It leaves out
// those in flight, those that take does not accept (nil accepts all), and objects that have to be read back first.
func (s *Store) Pending(take func(Op) bool) []Op {
	var ops []Op
	for e := s.pendingHead; e != nil; e = e.next {
		if e.inFlight || (e.state == notKnown && !e.effect) || (e.known == nil && len(e.candidates) == 0) {
			continue
		}
		if op := e.op(); take == nil || take(op) {
			if ops == nil {
				ops = make([]Op, 0, min(s.pending, maxPreallocatedOps))
			}
			ops = append(ops, op)
		}
	}
	return ops
}

// maxPreallocatedOps is for how many ops Pending makes room at once.
const maxPreallocatedOps = 1 << 20

func (e *entry) op() Op {
	op := Op{Old: e.known, New: e.wanted(), Unread: e.state == notKnown, Leftover: e.leftover, entry: e}
	if len(e.candidates) == 1 && len(e.leaving) == 0 {
		op.Units = e.candidates[0].unit.nameSlice
		return op
	}
	for _, c := range e.candidates {
		op.Units = append(op.Units, c.unit.name)
	}
	for _, u := range e.leaving {
		op.Units = append(op.Units, u.name)
	}
	return op
}

// PendingCount returns the number of keys that are pending, in flight and unknown ones included.
func (s *Store) PendingCount() int { return s.pending }

// UnitPending reports whether the unit has a pending key of one of the kinds.
func (s *Store) UnitPending(name string, kinds ...Kind) bool {
	u := s.units[name]
	if u == nil || u.pending == 0 {
		return false
	}
	for _, keys := range [2][]*entry{u.keys, u.givenUp} {
		for _, e := range keys {
			if e.pending && slices.Contains(kinds, e.key.Kind) {
				return true
			}
		}
	}
	return false
}

// Unknown reports whether any pending key of the kinds in group must be read back.
func (s *Store) Unknown(group func(Kind) bool) bool {
	for e := s.pendingHead; e != nil; e = e.next {
		if e.state == notKnown && group(e.key.Kind) {
			return true
		}
	}
	return false
}

// AllRendered tells the Store that every source was heard and every unit rendered once. Until then, a new effect may be
// about something that had connections before the agent started, so that conntrack is read for it. From now on it is
// about something new, which has none.
func (s *Store) AllRendered() { s.entries.newEffectState = isKnown }

// Sent marks the keys of ops, which Pending returned, as in flight.
func (s *Store) Sent(ops []Op) {
	for _, op := range ops {
		op.entry.inFlight = true
		if s.reading != nil {
			s.reading.written[op.entry.key] = true
		}
		if op.entry.effect {
			op.entry.sent = op.New
			op.entry.superseded = false
		}
	}
}

// Answered takes the results of ops that were sent.
func (s *Store) Answered(ops []Op, results []OpResult) {
	s.resultCount++
	for i, op := range ops {
		e := op.entry
		e.inFlight = false
		switch results[i].Outcome {
		case Done:
			e.known = op.New
			e.state = isKnown
			if e.superseded {
				e.state = notKnown
			}
		case Unknown:
			e.state = notKnown
		}
		if e.effect && e.state == notKnown {
			// It says which connections are still to be read, also if nobody wants it any more.
			if op.New != nil {
				e.known = op.New
			} else if e.known == nil {
				e.known = op.Old
			}
		}
		s.updatePending(e)
	}
}
