package reads

import (
	"reflect"
	"slices"
)

// Table is a map that can only be read. Callers do not change what it returns.
//
// The operations of Table and Mutable are fields instead of methods. Go compiles the methods of a generic instance
// again in every package that can reach its type, and every user of the agent can reach about 40 tables. That would
// cost seconds for each package, including the tests of users.
type Table[K comparable, V any] struct {
	Keyed[K]

	// Get returns a row, the zero value if there is none.
	Get func(K) V
	// Lookup returns a row, and whether there is one.
	Lookup func(K) (V, bool)
	// Has reports whether there is a row.
	Has func(K) bool
	// Len returns the number of rows. The reader depends on which keys there are, not on their rows.
	Len func() int
	// Keys calls the function Keys. Programs that were written against 0.3 and 0.4 use it.
	Keys func(order func(a, b K) int) []K
	// All returns the rows. The reader depends on every one.
	All func() map[K]V
	// Peek is Get for who follows the table: it is not recorded.
	Peek func(K) V
	// Follow calls f with each row that there is, in any order, and then within each write that changes one.
	Follow func(f func(k K, was, is V, had, has bool))

	g    *Graph
	rows map[K]V
}

// Keyed is a table, whatever its rows are.
type Keyed[K comparable] struct {
	// OnKey calls f with each key that there is, in any order, and then with each that comes or goes.
	OnKey func(f func(K))
	// Holds is Has for who is told by OnKey: it is not recorded.
	Holds func(K) bool

	keys func() []K // in any order
}

// Keys returns the keys of a table in an order. The reader depends on which there are, not on their rows.
//
// Keys and Replace are functions, so that only the tables that use them have their code.
func Keys[K comparable](t Keyed[K], order func(a, b K) int) []K {
	keys := t.keys()
	slices.SortFunc(keys, order)
	return keys
}

// Mutable is a table as its one writer has it.
type Mutable[K comparable, V any] struct {
	*Table[K, V]

	// Set writes a row.
	Set func(K, V)
	// Delete removes a row, if there is one.
	Delete func(K)
	// Put is Set if the row is to be there, else Delete.
	Put func(k K, v V, there bool)
}

// Replace writes all rows of a table, and removes the others.
func Replace[K comparable, V any](t Mutable[K, V], rows map[K]V) {
	//determinism:ignore readers run in the order of their keys, whatever order they were told in
	for k := range t.rows {
		if _, ok := rows[k]; !ok {
			t.Delete(k)
		}
	}
	//determinism:ignore as above
	for k, v := range rows {
		t.Set(k, v)
	}
}

// NewTable returns an empty table, whose rows are compared by all that they hold.
func NewTable[K comparable, V any](g *Graph) Mutable[K, V] {
	return operations(&store[K, V]{rows: map[K]V{}, watch: NewWatch[K](g), same: equal[V], keeps: true})
}

// Over returns a table that keeps its rows in a map. A row that is the same as the one before takes its place, and
// nobody is told.
func Over[K comparable, V any](g *Graph, rows map[K]V, same func(a, b V) bool) Mutable[K, V] {
	return operations(&store[K, V]{rows: rows, watch: NewWatch[K](g), same: same})
}

func equal[V any](a, b V) bool { return reflect.DeepEqual(a, b) }

// Identical compares rows that are pointers to what nobody changes.
func Identical[V comparable](a, b V) bool { return a == b }

// store is the state behind a table.
type store[K comparable, V any] struct {
	rows      map[K]V
	watch     *Watch[K]
	keys, all cell
	followers []func(k K, was, is V, had, has bool)
	same      func(a, b V) bool
	// keeps is set if a row stays when an equal one is written. Followers know it, and may have kept its pointers.
	keeps bool
}

func operations[K comparable, V any](s *store[K, V]) Mutable[K, V] {
	m := Mutable[K, V]{Table: reading(s)}
	m.Set = func(k K, v V) { write(s, k, v, true) }
	m.Put = func(k K, v V, there bool) { write(s, k, v, there) }
	m.Delete = func(k K) { write(s, k, *new(V), false) }
	return m
}

func reading[K comparable, V any](s *store[K, V]) *Table[K, V] {
	g := s.watch.g
	t := &Table[K, V]{g: g, rows: s.rows}
	t.Peek = func(k K) V { return s.rows[k] }
	t.Holds = func(k K) bool {
		_, ok := s.rows[k]
		return ok
	}
	t.Get = func(k K) V {
		s.watch.Read(k)
		return s.rows[k]
	}
	t.Lookup = func(k K) (V, bool) {
		s.watch.Read(k)
		v, ok := s.rows[k]
		return v, ok
	}
	t.Has = func(k K) bool {
		s.watch.Read(k)
		return t.Holds(k)
	}
	t.Keys = func(order func(a, b K) int) []K { return Keys(t.Keyed, order) }
	t.Len = func() int {
		g.read(&s.keys)
		return len(s.rows)
	}
	t.keys = func() []K {
		g.read(&s.keys)
		return keysOf(s.rows)
	}
	t.All = func() map[K]V {
		g.read(&s.all)
		return s.rows
	}
	t.Follow = func(f func(k K, was, is V, had, has bool)) {
		s.followers = append(s.followers, f)
		//determinism:ignore the caller is told that the order is any
		for k, v := range s.rows {
			f(k, *new(V), v, false, true)
		}
	}
	t.OnKey = func(f func(K)) {
		t.Follow(func(k K, _, _ V, had, has bool) {
			if had != has {
				f(k)
			}
		})
	}
	return t
}

// keysOf returns the keys in any order. It does without iterators, which take long to compile for each type of table.
func keysOf[K comparable, V any](rows map[K]V) (keys []K) {
	if len(rows) > 0 {
		keys = make([]K, 0, len(rows))
	}
	//determinism:ignore the caller is told that the order is any
	for k := range rows {
		keys = append(keys, k)
	}
	return keys
}

// write sets a row if has is true, and otherwise removes it.
func write[K comparable, V any](s *store[K, V], k K, is V, has bool) {
	g := s.watch.g
	g.writes()
	was, had := s.rows[k]
	switch {
	case !had && !has:
		return
	case !has:
		is = *new(V)
		delete(s.rows, k)
	case had && s.same(was, is):
		if !s.keeps {
			s.rows[k] = is
		}
		return
	default:
		s.rows[k] = is
	}
	s.watch.Changed(k)
	g.changed(&s.all)
	if had != has {
		g.changed(&s.keys)
	}
	for _, f := range s.followers {
		f(k, was, is, had, has)
	}
}

// Value is a table of one row.
type Value[V any] struct {
	g    *Graph
	cell cell
	at   *V
}

// NewValue returns a value that is kept in a variable, and compared by all that it holds.
func NewValue[V any](g *Graph, at *V) *Value[V] { return &Value[V]{g: g, at: at} }

// Get returns the value.
func (v *Value[V]) Get() V {
	v.g.read(&v.cell)
	return *v.at
}

// Set writes the value.
func (v *Value[V]) Set(to V) {
	v.g.writes()
	if !equal(*v.at, to) {
		*v.at = to
		v.g.changed(&v.cell)
	}
}
