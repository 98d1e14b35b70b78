package datapath

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// fakeObject is a minimal Object for tests.
type fakeObject struct{ kind, name, text string }

func (o fakeObject) Kind() Kind     { return Kind(o.kind) }
func (o fakeObject) Key() Key       { return Key{Kind(o.kind), o.name} }
func (o fakeObject) String() string { return o.text }

// storeModel is a simple reference model of a Store: the objects that each unit wants, and the objects on the node.
type storeModel struct {
	rank map[string]int64
	want map[string]map[Key]fakeObject
	node map[Key]Object
}

// winner returns the wanted object for k, and the name of its unit.
func (m *storeModel) winner(k Key) (Object, string) {
	best := ""
	for _, unit := range slices.Sorted(maps.Keys(m.want)) {
		if _, ok := m.want[unit][k]; ok && (best == "" || m.rank[unit] < m.rank[best]) {
			best = unit
		}
	}
	if best == "" {
		return nil, ""
	}
	return m.want[best][k], best
}

func allKinds(Kind) bool { return true }

// setRandom gives a random unit a random set of objects, in both the model and s.
func (m *storeModel) setRandom(rng *rand.Rand, s *Store) {
	unit := fmt.Sprint("u", rng.IntN(4))
	objs := map[Key]fakeObject{}
	for range rng.IntN(4) {
		kind := []string{"flow", "route"}[rng.IntN(2)]
		o := fakeObject{kind, fmt.Sprint("k", rng.IntN(5)), fmt.Sprint("v", rng.IntN(3))}
		objs[o.Key()] = o
	}
	m.want[unit], m.rank[unit] = objs, int64(rng.IntN(3))
	var list []Object
	for _, k := range slices.SortedFunc(maps.Keys(objs), Key.Compare) {
		list = append(list, objs[k])
	}
	s.Set(unit, Precedence{Age: m.rank[unit]}, list)
}

// answerRandomly gives each op a random outcome, in both the model and s.
func (m *storeModel) answerRandomly(rng *rand.Rand, s *Store, ops []Op) {
	results := make([]OpResult, len(ops))
	for i, op := range ops {
		o := Outcome(rng.IntN(4))
		results[i].Outcome = o
		if o == Refused || o == Unknown {
			results[i].Err = errors.New("drawn")
		}
		if o == Done || (o == Unknown && rng.IntN(2) == 0) {
			m.apply(op)
		}
	}
	s.Answered(ops, results)
}

func (m *storeModel) apply(op Op) {
	if op.Delete() {
		delete(m.node, op.Key())
	} else {
		m.node[op.Key()] = op.New
	}
}

// dump returns the objects on the node, sorted by key.
func (m *storeModel) dump() []Object {
	objs := slices.Collect(maps.Values(m.node))
	SortObjects(objs)
	return objs
}

// check compares s with the model.
func (m *storeModel) check(t *testing.T, s *Store) {
	t.Helper()
	for unit, objs := range m.want {
		if got := s.Objects(unit); len(got) != len(objs) {
			t.Fatalf("unit %s wants %v, want %v", unit, got, objs)
		}
		for k := range objs {
			if o, _ := m.winner(k); !Equal(s.Wanted(k), o) {
				t.Fatalf("%s: wanted %v, want %v", k, s.Wanted(k), o)
			}
		}
	}
	for _, op := range s.Pending(nil) {
		o, _ := m.winner(op.Key())
		if !Equal(op.New, o) || Equal(op.New, op.Old) {
			t.Fatalf("op %s, wanted is %v", op, o)
		}
		if have := m.node[op.Key()]; !Equal(op.Old, have) {
			t.Fatalf("op %s of %v, on the node is %v", op, op.Old, have)
		}
	}
}

// After random op outcomes, dumps and lost connections, the node ends up in the state that the units want. No op in
// flight is sent again, and no orphan is deleted before it is released.
func TestStoreConverges(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 1))
		s := NewStore()
		m := &storeModel{rank: map[string]int64{}, want: map[string]map[Key]fakeObject{}, node: map[Key]Object{}}
		if seed%2 == 1 {
			s.entries.hash = func(k Key) uint64 { return uint64(len(k.Name)) } // many names with one hash
		}
		foreign := fakeObject{"flow", "foreign", "v0"}
		m.node[foreign.Key()] = foreign
		var flight []Op
		for range 60 {
			switch rng.IntN(6) {
			case 0, 1:
				m.setRandom(rng, s)
			case 2:
				ops := s.Pending(func(Op) bool { return rng.IntN(3) > 0 })
				for _, op := range ops {
					if slices.ContainsFunc(flight, func(f Op) bool { return f.Key() == op.Key() }) {
						t.Fatalf("seed %d: %s is in flight and pending", seed, op.Key())
					}
				}
				s.Sent(ops)
				flight = append(flight, ops...)
			case 3:
				n := rng.IntN(len(flight) + 1)
				m.answerRandomly(rng, s, flight[:n])
				flight = slices.Clone(flight[n:])
			case 4:
				s.Forget(allKinds)
			case 5:
				s.Load(m.dump(), allKinds)
			}
			m.check(t, s)
		}
		m.answerRandomly(rng, s, flight)
		s.Load(m.dump(), allKinds)
		m.check(t, s)
		isForeign := func(o Object) bool { return Equal(o, foreign) }
		if got := s.Orphans(nil); len(got) == 0 || !slices.ContainsFunc(got, isForeign) {
			t.Fatalf("seed %d: orphans %v, want %v among them", seed, got, foreign)
		}
		s.ReleaseOrphans(func(o Object) bool { return !Equal(o, foreign) })
		ops := s.Pending(nil)
		s.Sent(ops)
		for _, op := range ops {
			m.apply(op)
		}
		s.Answered(ops, AllResults(len(ops), Done, nil))
		m.check(t, s)
		if n := s.PendingCount(); n != 0 {
			t.Fatalf("seed %d: %d keys pending after everything was done", seed, n)
		}
		if got := s.Unowned(); len(got) != 1 || !Equal(got[0], foreign) {
			t.Fatalf("seed %d: of no unit are %v, want %v", seed, got, foreign)
		}
		delete(m.node, foreign.Key())
		if want := s.Desired(); !slices.EqualFunc(want, m.dump(), Equal) {
			t.Fatalf("seed %d: on the node is %v, want %v", seed, m.dump(), want)
		}
		for unit, objs := range m.want {
			if !s.Realised(unit) || s.Has(unit) != (len(objs) > 0) {
				t.Fatalf("seed %d: unit %s: realised %t, has %t; it wants %v",
					seed, unit, s.Realised(unit), s.Has(unit), objs)
			}
		}
	}
}

// A withheld object is deleted only after Reclaim and ReleaseOrphans, and is no longer withheld once a unit wants it.
func TestStoreWithholds(t *testing.T) {
	a := fakeObject{"route", "a", "v0"}
	fresh := func() *Store {
		s := NewStore()
		s.Load([]Object{a}, allKinds)
		s.ReleaseOrphans(nil)
		s.Withhold(a.Key())
		return s
	}
	s := fresh()
	if n := s.PendingCount(); n != 0 || len(s.Orphans(nil)) != 0 {
		t.Fatalf("withheld: %d pending, orphans %v", n, s.Orphans(nil))
	}
	if !s.Reclaim(a.Key()) || s.ReleaseOrphans(nil) != 1 || len(s.Pending(nil)) != 1 {
		t.Fatalf("reclaimed and released: pending %v", s.Pending(nil))
	}
	s = fresh()
	s.Set("u", Precedence{}, []Object{a})
	if !s.Realised("u") || s.Reclaim(a.Key()) {
		t.Fatal("a key that somebody wants is withheld")
	}
	s = fresh()
	s.Load(nil, allKinds)
	if s.Reclaim(a.Key()) || s.Len() != 0 {
		t.Fatal("what is gone is withheld")
	}
}

// The deletion of an orphan that is given to a unit becomes an op of that unit.
func TestStoreGivesOrphans(t *testing.T) {
	old := fakeObject{"flow", "old", "v0"}
	now := fakeObject{"flow", "now", "v0"}
	s := NewStore()
	s.Load([]Object{old}, allKinds)
	if s.GiveOrphan(old.Key(), "u") || s.GiveOrphan(now.Key(), "u") {
		t.Fatal("given to a unit that there is not")
	}
	s.Set("u", Precedence{}, []Object{now})
	if !s.GiveOrphan(old.Key(), "u") || s.GiveOrphan(old.Key(), "u") || len(s.Orphans(nil)) != 0 {
		t.Fatalf("not given once: orphans %v", s.Orphans(nil))
	}
	ops := s.Pending(nil)
	onlyU := []string{"u"}
	if len(ops) != 2 || !slices.Equal(ops[0].Units, onlyU) || !slices.Equal(ops[1].Units, onlyU) || s.Realised("u") {
		t.Fatalf("ops %v, of %v", ops, ops[1].Units)
	}
	s.Sent(ops)
	s.Answered(ops, AllResults(2, Refused, errors.New("drawn")))
	if s.Realised("u") || len(s.Pending(nil)) != 2 {
		t.Fatalf("after a refusal: %v", s.Pending(nil))
	}
	s.Sent(ops)
	s.Answered(ops, AllResults(2, Done, nil))
	if !s.Realised("u") || s.Known(old.Key()) != nil || s.PendingCount() != 0 {
		t.Fatalf("after it is done: %v", s.Pending(nil))
	}
}

// The objects that a unit gives up are deleted in key order, regardless of the order in which they were set.
func TestStoreGivesUpInOrder(t *testing.T) {
	s := NewStore()
	var objs []Object
	for _, name := range []string{"c", "a", "d", "b"} {
		objs = append(objs, fakeObject{"flow", name, "v0"})
	}
	s.Set("u", Precedence{}, objs)
	ops := s.Pending(nil)
	s.Sent(ops)
	s.Answered(ops, AllResults(len(ops), Done, nil))
	s.Set("u", Precedence{}, objs[2:3])
	got := ""
	for _, op := range s.Pending(nil) {
		got += op.Key().Name
	}
	if got != "abc" {
		t.Errorf("given up: %s, want abc", got)
	}
}

// A unit is realised without its effects. Effects from before AllRendered are Unread, even if no unit wants them any
// more. Later effects are not Unread, unless an op has an unknown outcome.
func TestStoreEffects(t *testing.T) {
	s := NewStore()
	flow := fakeObject{"flow", "f", "v0"}
	effect := func(name, text string) fakeObject { return fakeObject{string(KindConntrack), name, text} }
	answer := func(want string, o Outcome) {
		t.Helper()
		ops := s.Pending(func(op Op) bool { return IsEffect(op.Kind()) })
		got := ""
		for _, op := range ops {
			got += fmt.Sprintf("%s unread=%t;", op, op.Unread)
		}
		if got != want {
			t.Errorf("pending is %s, want %s", got, want)
		}
		s.Sent(ops)
		s.Answered(ops, AllResults(len(ops), o, nil))
	}
	s.Set("u", Precedence{}, []Object{flow, effect("a", "a0"), effect("b", "b0")})
	if s.Realised("u") {
		t.Error("realised without its flow")
	}
	ops := s.Pending(func(op Op) bool { return op.Kind() == KindFlow })
	s.Sent(ops)
	s.Answered(ops, AllResults(1, Done, nil))
	if !s.Realised("u") {
		t.Error("not realised because of an effect")
	}
	s.Set("u", Precedence{}, []Object{flow, effect("a", "a0")})
	answer("+ conntrack a0 unread=true;- conntrack b0 unread=true;", Done)
	s.AllRendered() // later effects have no earlier conntrack entries
	s.Set("u", Precedence{}, []Object{flow, effect("a", "a1"), effect("c", "c0")})
	answer("~ conntrack a1 unread=false;+ conntrack c0 unread=false;", Unknown)
	answer("~ conntrack a1 unread=true;~ conntrack c0 unread=true;", Done)
	s.Set("u", Precedence{}, nil)
	answer("- conntrack a1 unread=false;- conntrack c0 unread=false;", Done)
	if n := s.Len(); n != 1 {
		t.Errorf("%d keys are left, want that of the flow", n)
	}

	// An effect is given up while in flight, and its outcome is unknown. Its conntrack entries must still be checked.
	s.Set("v", Precedence{}, []Object{effect("d", "d0")})
	ops = s.Pending(func(op Op) bool { return IsEffect(op.Kind()) })
	s.Sent(ops)
	s.Set("v", Precedence{}, nil)
	s.Answered(ops, AllResults(1, Unknown, nil))
	answer("- conntrack d0 unread=true;", Done)
	answer("", Done)
}
