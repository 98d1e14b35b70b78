package reads

import (
	"reflect"
	"slices"
)

// Table is a read-only map that records each read as a dependency of the running Reader, unless an operation says
// otherwise. Callers must not modify the values that a Table returns.
//
// The operations of Table and Mutable are fields instead of methods. Go compiles the methods of a generic instance
// again in every package that can reach its type, and every user of the agent can reach about 40 tables. That would
// cost seconds for each package, including the tests of users.
type Table[K comparable, V any] struct {
	Keyed[K]

	// Get returns the row for a key, or the zero value if there is none.
	Get func(K) V
	// Lookup returns a row, and whether there is one.
	Lookup func(K) (V, bool)
	// Has reports whether there is a row.
	Has func(K) bool
	// Len returns the number of rows. The reader then depends on the set of keys, but not on the values.
	Len func() int
	// All returns all rows. The reader then depends on every row.
	All func() map[K]V
	// Peek is like Get, but records no dependency. It is for code that learns of changes through Follow.
	Peek func(K) V
	// Follow calls f for each existing row, in any order, and from then on synchronously during each write that changes
	// a row. existedBefore and existsNow report whether the table had the row before the write, and has it afterwards.
	Follow func(f func(k K, oldValue, newValue V, existedBefore, existsNow bool))

	g    *Graph
	rows map[K]V
}

// Keyed is the part of a Table that does not depend on the type of its values.
type Keyed[K comparable] struct {
	// OnKey calls f for each existing key, in any order, and from then on whenever a key is added or removed.
	OnKey func(f func(K))
	// Holds is like Has, but records no dependency. It is for code that learns of changes through OnKey.
	Holds func(K) bool

	keys func() []K // in any order
}

// Keys returns the keys of the table t, sorted by the function order. The running Reader then depends on the set of
// keys, but not on the values.
//
// Keys and Replace are functions instead of fields, so that they are compiled only for the tables that use them.
func Keys[K comparable](t Keyed[K], order func(a, b K) int) []K {
	keys := t.keys()
	slices.SortFunc(keys, order)
	return keys
}

// Mutable is a Table with write operations. Only the table's single writer should have it.
type Mutable[K comparable, V any] struct {
	*Table[K, V]

	// Set writes a row.
	Set func(K, V)
	// Delete removes a row, if there is one.
	Delete func(K)
	// Put sets the row if shouldExist is true, and deletes the row if it is false.
	Put func(k K, v V, shouldExist bool)
}

// Replace makes the contents of the table t equal to the given map: it sets every row in the map, and deletes all other
// rows.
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

// NewTable returns an empty table. A write that is deeply equal to the existing row is ignored.
func NewTable[K comparable, V any](g *Graph) Mutable[K, V] {
	return newMutable(&store[K, V]{rows: map[K]V{}, watch: NewWatch[K](g), same: equal[V], keepsEqualRows: true})
}

// Over returns a table that uses the given map as its storage. The function isEqual compares a written row with the
// existing row. If isEqual returns true, the new value is stored, but no Reader or Follow callback is notified.
func Over[K comparable, V any](g *Graph, rows map[K]V, isEqual func(a, b V) bool) Mutable[K, V] {
	return newMutable(&store[K, V]{rows: rows, watch: NewWatch[K](g), same: isEqual})
}

func equal[V any](a, b V) bool { return reflect.DeepEqual(a, b) }

// Identical reports whether a == b. Pass it to Over as the comparison for rows such as pointers to immutable objects.
func Identical[V comparable](a, b V) bool { return a == b }

// store holds the rows of a table and the dependencies on them. The function fields of Table and Mutable operate on it.
type store[K comparable, V any] struct {
	rows      map[K]V
	watch     *Watch[K]
	keys, all cell
	followers []func(k K, was, is V, had, has bool)
	same      func(a, b V) bool
	// keepsEqualRows is set if writing an equal row leaves the old value in place. Followers have seen the old value,
	// and may have kept pointers into it.
	keepsEqualRows bool
}

func newMutable[K comparable, V any](s *store[K, V]) Mutable[K, V] {
	m := Mutable[K, V]{Table: newReadOnly(s)}
	m.Set = func(k K, v V) { write(s, k, v, true) }
	m.Put = func(k K, v V, there bool) { write(s, k, v, there) }
	m.Delete = func(k K) { write(s, k, *new(V), false) }
	return m
}

func newReadOnly[K comparable, V any](s *store[K, V]) *Table[K, V] {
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

// keysOf returns the keys of the map in any order. It avoids iterators, which take long to compile for each type of
// table.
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

// write sets the row with the key k to newValue, or deletes the row if shouldExist is false. If that changes the table,
// write notifies the dependent readers and calls the Follow callbacks.
func write[K comparable, V any](s *store[K, V], k K, newValue V, shouldExist bool) {
	g := s.watch.g
	g.checkWritable()
	was, had := s.rows[k]
	switch {
	case !had && !shouldExist:
		return
	case !shouldExist:
		newValue = *new(V)
		delete(s.rows, k)
	case had && s.same(was, newValue):
		if !s.keepsEqualRows {
			s.rows[k] = newValue
		}
		return
	default:
		s.rows[k] = newValue
	}
	s.watch.Changed(k)
	g.changed(&s.all)
	if had != shouldExist {
		g.changed(&s.keys)
	}
	for _, f := range s.followers {
		f(k, was, newValue, had, shouldExist)
	}
}

// Value is a single variable. Like a Table, it records each read as a dependency of the running Reader.
type Value[V any] struct {
	g    *Graph
	cell cell
	at   *V
}

// NewValue returns a Value that uses the given pointer as its storage. Setting a deeply equal value does not notify
// readers.
func NewValue[V any](g *Graph, at *V) *Value[V] { return &Value[V]{g: g, at: at} }

// Get returns the value, and records it as a dependency of the running Reader.
func (v *Value[V]) Get() V {
	v.g.read(&v.cell)
	return *v.at
}

// Set stores a new value and notifies the dependent readers. It does nothing if the new value is deeply equal to the
// old one.
func (v *Value[V]) Set(to V) {
	v.g.checkWritable()
	if !equal(*v.at, to) {
		*v.at = to
		v.g.changed(&v.cell)
	}
}
