package datapath

import (
	"cmp"
	"slices"
	"strings"
)

// Store records, for each key, the object that the agent wants and the object that is on the node.
//
// Wanted objects come from units. A unit is a named group of objects that the agent computes as a whole, such as the
// objects of one Pod sandbox. Several units may each want an object for the same key. Precedence then decides which
// unit's object is installed. When that unit stops wanting the key, the next unit's object takes its place. When no
// unit wants the key any more, the object is deleted from the node.
//
// The agent brings the node up to date in three steps:
//
//   - Pending lists the necessary operations (Op).
//   - Sent marks these operations as in flight.
//   - Answered records their results.
//
// If an operation's outcome is Unknown, the object must be read back from the node (Load) before it is written again.
//
// One-off actions, such as conntrack flushes, follow the same three steps (see IsEffect). They are not read back, and a
// unit counts as applied without them.
type Store struct {
	entries index
	units   map[string]*unit
	// pendingHead and pendingTail are the ends of the list of pending entries, in the order in which they became
	// pending.
	pendingHead, pendingTail *entry
	pending                  int
	// orphans holds the entries that a dump found and no unit ever wanted. They stay until ReleaseOrphans, because a
	// unit that wants them may still appear.
	orphans map[*entry]struct{}
	// unowned are all entries that are on the node and belong to no unit, the orphans among them.
	unowned map[*entry]struct{}
	// resultCount counts the batches of op results and the dumps that came from the node.
	resultCount uint64
	// reading is the Reading in progress, if any. readingCount counts the Readings that were started.
	reading      *Reading
	readingCount uint64
	// realised collects, for TakeRealised, the units that have nothing pending any more.
	realised map[string]bool
}

// Precedence decides whose object is installed when several units (named groups of objects, see Store.Set) want the
// same key. The unit with the lowest Age is chosen, and ties go to the lowest unit name. For a Node or Service, Age is
// the creation time, so the oldest is chosen. Pod sandboxes use negative values, so that the newest is chosen.
type Precedence struct {
	Age int64
}

// candidate is the object that one unit (a named group of objects) wants for a key. Several units can compete for the
// same key.
type candidate struct {
	unit *unit
	obj  Object
}

// entry is the Store's state for one key: the wanted versions of the object, and the version that is on the node.
type entry struct {
	key             Key
	candidates      []candidate  // sorted by Precedence; the first is the wanted object
	inlineCandidate [1]candidate // backing array for the usual single candidate, to save an allocation
	// leaving holds the units that gave the key up, until its deletion or replacement is acknowledged.
	leaving     []*unit
	known       Object // the object on the node; nil means absent if state is isKnown
	state       knownState
	inFlight    bool // an op for the key was sent and has no result yet
	orphan      bool // not deleted yet: it waits for ReleaseOrphans, or is withheld
	pending     bool
	unowned     bool   // the entry is in Store.unowned
	stillWanted bool   // only during Set: the unit still wants the key
	effect      bool   // see IsEffect
	sent        Object // for an effect, the New object of the op in flight
	// superseded is set if an effect was changed or forgotten while its op was in flight. The entry's state is then
	// unknown even if the op succeeds.
	superseded  bool
	leftover    bool   // see Op.Leftover
	lastReading uint64 // the number of the last Reading that found the key
	// prev and next are the neighbours in the list of pending entries.
	prev, next *entry
}

// knownState records whether entry.known, the Store's record of the object on the node, can be trusted.
type knownState uint8

const (
	isKnown  knownState = iota
	notKnown            // the object may or may not exist: read it back before the next op
)

// unit is a named group of objects that the agent computes and retries as a whole, such as the objects of one Pod
// sandbox or Service port. It tracks the group's keys, and how many of them are not applied yet.
type unit struct {
	name      string
	nameSlice []string // []string{name}, shared as Op.Units by this unit's ops to save allocations
	rank      Precedence
	keys      []*entry // the keys that the unit wants
	givenUp   []*entry // keys that it no longer wants, but that are still on the node
	pending   int
	removed   bool // it wants nothing, and is deleted when nothing is pending
}

// NewStore returns an empty Store.
func NewStore() *Store {
	return &Store{
		entries: newIndex(), units: map[string]*unit{},
		orphans: map[*entry]struct{}{}, unowned: map[*entry]struct{}{}, realised: map[string]bool{},
	}
}

// Set replaces all desired objects of the named unit with objs, and reports whether the unit's objects changed. A unit
// is a group of objects that the agent computes and retries as a whole, such as the objects of one Pod sandbox.
//
// The caller must not pass two objects with the same key. If several units want the same key, their precedence decides
// whose object is installed.
func (s *Store) Set(name string, precedence Precedence, objs []Object) bool {
	u := s.units[name]
	if u == nil {
		if len(objs) == 0 {
			s.realised[name] = true
			return false
		}
		u = &unit{name: name, nameSlice: []string{name}}
		s.units[name] = u
	}
	reranked := u.rank != precedence
	u.rank = precedence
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

// Remove records that the named unit (a group of objects, see Set) no longer wants any object. It reports whether the
// unit wanted any object before.
func (s *Store) Remove(name string) bool { return s.Set(name, Precedence{}, nil) }

// addCandidate records that unit u wants object o for the key of entry e. It returns true if the unit did not want this
// key before, or wanted a different version of the object. The caller sets precedenceChanged if the unit's Precedence
// has changed, so that the units that want the key are sorted again.
func (s *Store) addCandidate(u *unit, e *entry, o Object, precedenceChanged bool) bool {
	if e.orphan {
		e.orphan = false
		delete(s.orphans, e)
	}
	e.leftover = false
	changed := true
	if i := e.candidateIndex(u); i >= 0 {
		changed = !sameText(e.candidates[i].obj, o)
		// Store o even if the text is the same: an object can carry more than its text (the peer of a link).
		e.candidates[i].obj = o
		if !changed {
			if precedenceChanged {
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

// removeCandidate records that unit u no longer wants the key of entry e. If the unit came first among the units that
// want the key, it stays in e.leaving until its object is deleted or replaced on the node.
func (s *Store) removeCandidate(e *entry, u *unit) {
	i := e.candidateIndex(u)
	if i < 0 {
		return
	}
	if i == 0 && e.effect && e.state == notKnown && e.known == nil {
		e.known = e.candidates[i].obj // the delete op needs it to know which conntrack entries to check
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

// addPending adds n to the number of keys that unit u waits for. It does nothing if the entry is an effect, such as a
// conntrack flush, because units do not wait for effects.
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

// updatePending recomputes whether entry e is pending, that is, not yet applied to the node. Call it whenever the
// entry's wanted object or its state on the node may have changed. An entry is pending if:
//
//   - the wanted object differs from the object on the node;
//   - the state on the node is unknown; or
//   - an op for the entry is in flight.
//
// An entry with the flag orphan is never pending, because its deletion is on hold.
//
// updatePending also updates the list of pending entries, the pending counts of the entry's units, and Store.unowned.
// It deletes the entry if the object is neither wanted nor on the node.
func (s *Store) updatePending(e *entry) {
	w := e.wanted()
	if e.effect && e.inFlight && !sameText(w, e.sent) {
		e.superseded = true
	}
	pending := e.inFlight || e.state != isKnown || !sameText(w, e.known)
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

// linkPending marks entry e as pending (not yet applied to the node), and appends it to the list of pending entries.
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

// unlinkPending clears the pending flag of entry e, and removes the entry from the list of pending entries.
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

// noteRealised queues the name of unit u for TakeRealised if all of the unit's changes are applied to the node. If such
// a unit wants no objects, noteRealised also deletes it from the Store.
func (s *Store) noteRealised(u *unit) {
	if u.pending > 0 {
		return
	}
	s.realised[u.name] = true
	if u.removed && s.units[u.name] == u {
		delete(s.units, u.name)
	}
}

// largeMapSize is the size from which TakeRealised replaces its map instead of clearing it. A Go map keeps its largest
// capacity, and each later clear takes time in proportion to that capacity.
const largeMapSize = 4096

// TakeRealised returns the sorted names of the units that are realised, and that were set or had changes applied since
// the last call. A unit is a named group of objects (see Set). It is realised when all its changes are applied to the
// node. A removed unit is included once its objects are deleted.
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

// Realised reports whether all changes of the named unit (a group of objects, see Set) are applied to the node. That
// means its wanted objects are installed, and the objects that it no longer wants are gone. Effects, such as conntrack
// flushes, are ignored. An unknown unit counts as realised.
func (s *Store) Realised(name string) bool {
	u := s.units[name]
	return u == nil || u.pending == 0
}

// Has reports whether the named unit (a group of objects, see Set) wants any object, or still waits for an object to be
// deleted.
func (s *Store) Has(name string) bool { return s.units[name] != nil }

// Units returns the sorted names of all units in the Store. A unit is a named group of objects (see Set).
func (s *Store) Units() []string {
	names := make([]string, 0, len(s.units))
	for n := range s.units {
		names = append(names, n)
	}
	slices.Sort(names)
	return names
}

// Objects returns the desired objects of the named unit (a group of objects, see Set), sorted by key.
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

// OnNode returns the installed versions of the objects of the named unit (a group of objects, see Set). The result
// includes outdated versions, and objects that the unit no longer wants but that are not deleted yet. If a key's state
// is unknown, the result has its last known version. The order is unspecified.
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

// Waiting returns the sorted keys for which the named unit (a group of objects, see Set) has lost a conflict. For each
// of these keys, another unit wants a different object, and comes first in the order of Precedence.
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

// Known returns the object with key k that is confirmed to be on the node. It returns nil if the object is absent or
// its state is unknown.
func (s *Store) Known(k Key) Object {
	if e := s.entries.get(k); e != nil && e.state == isKnown {
		return e.known
	}
	return nil
}

// Placed reports whether an object with key k is wanted and is installed or being written. Any version of the object
// counts, even an outdated one.
func (s *Store) Placed(k Key) bool {
	e := s.entries.get(k)
	if e == nil || e.wanted() == nil {
		return false
	}
	return e.inFlight || (e.state == isKnown && e.known != nil)
}

// Leaving reports whether the object with key k is being deleted: it is no longer wanted, and the node has not
// acknowledged the deletion yet.
func (s *Store) Leaving(k Key) bool {
	e := s.entries.get(k)
	return e != nil && e.pending && e.wanted() == nil
}

// Wanted returns the desired object for key k, or nil if there is none.
func (s *Store) Wanted(k Key) Object {
	if e := s.entries.get(k); e != nil {
		return e.wanted()
	}
	return nil
}

// Len returns the number of keys that the Store tracks, including keys that are on the node but no longer wanted. Once
// the node matches the desired state, this equals the number of wanted objects.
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

// Desired returns all wanted objects, sorted by key.
func (s *Store) Desired() []Object { return s.DesiredWhere(func(Key) bool { return true }) }

// DesiredWhere returns the wanted objects for whose keys the filter returns true, sorted by key.
func (s *Store) DesiredWhere(filter func(Key) bool) []Object {
	var objs []Object
	for e := range s.entries.all() {
		if w := e.wanted(); w != nil && filter(e.key) {
			objs = append(objs, w)
		}
	}
	SortObjects(objs)
	return objs
}

// Pending returns the ops that are needed to bring the node to the wanted state, with the longest-waiting key first. It
// returns only the ops for which the filter returns true; a nil filter accepts every op. Pending omits keys that
// already have an op in flight, and keys that must first be read back from the node.
func (s *Store) Pending(filter func(Op) bool) []Op {
	var ops []Op
	for e := s.pendingHead; e != nil; e = e.next {
		needsReadBack := e.state == notKnown && !e.effect
		nothingToWrite := e.known == nil && len(e.candidates) == 0
		if e.inFlight || needsReadBack || nothingToWrite {
			continue
		}
		if op := e.op(); filter == nil || filter(op) {
			if ops == nil {
				ops = make([]Op, 0, min(s.pending, maxPreallocatedOps))
			}
			ops = append(ops, op)
		}
	}
	return ops
}

// maxPreallocatedOps limits the initial capacity of the slice that Pending returns.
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

// PendingCount returns the number of keys whose wanted state is not yet confirmed on the node. This includes keys with
// an op in flight, and keys whose state is unknown.
func (s *Store) PendingCount() int { return s.pending }

// UnitPending reports whether the named unit (a group of objects, see Set) still waits for an object of one of the
// given kinds to be written or deleted.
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

// Unknown reports whether the state on the node is unknown for any key that is waiting to be applied. It considers only
// the keys whose kind passes kindFilter.
func (s *Store) Unknown(kindFilter func(Kind) bool) bool {
	for e := s.pendingHead; e != nil; e = e.next {
		if e.state == notKnown && kindFilter(e.key.Kind) {
			return true
		}
	}
	return false
}

// AllRendered marks the end of the agent's start-up. Call it when all informers have synced and all desired objects
// have been passed to Set once.
//
// The call changes how the Store treats a new Connections object, or any other effect (see IsEffect). Before the call,
// such an object may cover connections that predate the agent's start. So its op has Unread set, which makes the agent
// check a conntrack dump. After the call, the op of a new effect does not have Unread set.
func (s *Store) AllRendered() { s.entries.newEffectState = isKnown }

// Sent marks the given ops as in flight. The ops must come from Pending.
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

// Answered records the results of ops that were passed to Sent; results[i] belongs to ops[i].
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
			// Keep a version of the effect: it determines which conntrack entries to check, even if no unit wants it
			// any more.
			if op.New != nil {
				e.known = op.New
			} else if e.known == nil {
				e.known = op.Old
			}
		}
		s.updatePending(e)
	}
}
