package datapath

import (
	"cmp"
	"slices"
	"strings"
)

// Store records, for each key, the object that units want and the object that is on the node:
//
//	unit A ──candidate──┐                     ┌── known: the acknowledged text, absent, or not known
//	unit B ──candidate──┼──▶ entry (one key) ─┤
//	unit C ──candidate──┘      first wins     └── pending: wanted differs from known
//
// Units that share an object are all candidates for its key, so no reference counts are needed. A candidate whose text
// differs from the winner's waits, and takes over when the winner is removed. An entry is deleted when no unit wants it
// and it is known to be absent.
//
// An op changes a key from the known to the wanted version: Pending lists the ops, Sent marks them as in flight, and
// Answered records their results. If an op gets no result, its key becomes unknown, and must be read back (Load) before
// it is written again. Effects, such as conntrack flushes, follow the same steps, but no unit waits for them: see
// IsEffect.
type Store struct {
	entries index
	units   map[string]*unit
	// pendingHead and pendingTail are the ends of the list of pending entries, in the order in which they became
	// pending.
	pendingHead, pendingTail *entry
	pending                  int
	// orphans holds the entries that a dump found and no unit ever wanted. They stay until ReleaseOrphans, which the
	// loop calls when all sources have synced. Before that, a unit that wants them may still appear.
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

// Precedence orders the candidates for one key: the lowest Age wins, then the lowest unit name. Age is a creation time
// in seconds; sandboxes use negative ages so that the newest wins.
type Precedence struct {
	Age int64
}

// candidate is the object that one unit wants for a key.
type candidate struct {
	unit *unit
	obj  Object
}

// entry is the Store's state for one key.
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

// knownState records whether entry.known can be trusted.
type knownState uint8

const (
	isKnown  knownState = iota
	notKnown            // the object may or may not exist: read it back before the next op
)

// unit is the Store's state for one unit.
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

// Set replaces the objects that the named unit wants with objs, whose keys must be distinct. It reports whether the
// unit's objects changed.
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

// Remove withdraws all objects of the named unit. It reports whether the unit had any.
func (s *Store) Remove(name string) bool { return s.Set(name, Precedence{}, nil) }

// addCandidate records that u wants o for the key of e, and reports whether that is new or has a new text. The flag
// reranked means that u's Precedence has changed.
func (s *Store) addCandidate(u *unit, e *entry, o Object, reranked bool) bool {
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

// removeCandidate records that u no longer wants the key of e. If u was the winner, it stays attached to the key until
// the object is deleted or replaced.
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

// addPending adds n to u's count of pending keys, unless e is an effect.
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

// updatePending recomputes whether e is pending, after its wanted or known object may have changed. It updates the
// pending list, the counts of e's units and Store.unowned, and deletes e if it is neither wanted nor on the node.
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

// linkPending appends e to the list of pending entries.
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

// unlinkPending removes e from the list of pending entries.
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

// noteRealised records u for TakeRealised if u has nothing pending. If u also wants no objects, it deletes u.
func (s *Store) noteRealised(u *unit) {
	if u.pending > 0 {
		return
	}
	s.realised[u.name] = true
	if u.removed && s.units[u.name] == u {
		delete(s.units, u.name)
	}
}

// largeMapSize is the size from which a map is replaced instead of cleared. A map keeps its largest capacity, and each
// later clear takes time in proportion to it.
const largeMapSize = 4096

// TakeRealised returns the sorted names of the units that have become realised since the last call. A removed unit is
// included once its objects are deleted.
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

// Realised reports whether the named unit has no pending keys, apart from effects: its objects are on the node, and the
// objects that it gave up are gone. An unknown unit counts as realised.
func (s *Store) Realised(name string) bool {
	u := s.units[name]
	return u == nil || u.pending == 0
}

// Has reports whether the named unit wants any object, or still waits for the deletion of one.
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

// Objects returns the objects that the named unit wants, sorted by key.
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

// OnNode returns the installed versions of the named unit's objects, in unspecified order. They include outdated
// versions, and objects that the unit has given up but that are not deleted yet. For a key whose state is unknown, it
// returns the last known version.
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

// Waiting returns the sorted keys for which the named unit has lost to another unit whose object has a different text.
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

// Placed reports whether a unit wants an object for k, and some version of it is on the node or in flight.
func (s *Store) Placed(k Key) bool {
	e := s.entries.get(k)
	if e == nil || e.wanted() == nil {
		return false
	}
	return e.inFlight || (e.state == isKnown && e.known != nil)
}

// Leaving reports whether the object with key k is being deleted: no unit wants it, and the deletion is not
// acknowledged yet.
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

// Len returns the number of keys that are wanted, on the node or pending. With nothing pending and no orphans, that is
// the number of wanted objects.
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

// Pending returns the ops that bring the node to the wanted state, in the order in which their keys became pending. It
// omits ops in flight, ops that take rejects (a nil take accepts all), and keys that must be read back first.
func (s *Store) Pending(take func(Op) bool) []Op {
	var ops []Op
	for e := s.pendingHead; e != nil; e = e.next {
		needsReadBack := e.state == notKnown && !e.effect
		nothingToWrite := e.known == nil && len(e.candidates) == 0
		if e.inFlight || needsReadBack || nothingToWrite {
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

// PendingCount returns the number of pending keys, including keys that are in flight or in an unknown state.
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

// AllRendered must be called when all sources have synced and every unit has been rendered once. Before the call, a new
// effect may cover connections that predate the agent's start, so it is Unread and needs a conntrack dump. After the
// call, a new effect is assumed to have no such connections.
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
