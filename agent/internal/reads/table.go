package reads

import (
	"maps"
	"reflect"
	"slices"
)

// Table is a map that can only be read. Callers do not change what it returns.
type Table[K comparable, V any] struct {
	rows      map[K]V
	watch     *Watch[K]
	keys, all cell
	followers []func(k K, was, is V, had, has bool)
}

// Get returns a row, the zero value if there is none.
func (t *Table[K, V]) Get(k K) V {
	t.watch.Read(k)
	return t.rows[k]
}

// Lookup returns a row, and whether there is one.
func (t *Table[K, V]) Lookup(k K) (V, bool) {
	t.watch.Read(k)
	v, ok := t.rows[k]
	return v, ok
}

// Has reports whether there is a row.
func (t *Table[K, V]) Has(k K) bool {
	_, ok := t.Lookup(k)
	return ok
}

// Len returns the number of rows. The reader depends on which keys there are, not on their rows.
func (t *Table[K, V]) Len() int {
	t.watch.g.read(&t.keys)
	return len(t.rows)
}

// Keys returns the keys in an order. The reader depends on which there are, not on their rows.
func (t *Table[K, V]) Keys(order func(a, b K) int) []K {
	t.watch.g.read(&t.keys)
	return slices.SortedFunc(maps.Keys(t.rows), order)
}

// All returns the rows. The reader depends on every one.
func (t *Table[K, V]) All() map[K]V {
	t.watch.g.read(&t.all)
	return t.rows
}

// Holds is Has for who is told by OnKey: it is not recorded.
func (t *Table[K, V]) Holds(k K) bool {
	_, ok := t.rows[k]
	return ok
}

// Peek is Get for who follows the table: it is not recorded.
func (t *Table[K, V]) Peek(k K) V { return t.rows[k] }

// Follow calls f with each row that there is, in any order, and then within each write that changes one.
func (t *Table[K, V]) Follow(f func(k K, was, is V, had, has bool)) {
	t.followers = append(t.followers, f)
	var none V
	//determinism:ignore the caller is told that the order is any
	for k, v := range t.rows {
		f(k, none, v, false, true)
	}
}

// OnKey calls f with each key that there is, in any order, and then with each that comes or goes.
func (t *Table[K, V]) OnKey(f func(K)) {
	t.Follow(func(k K, _, _ V, had, has bool) {
		if had != has {
			f(k)
		}
	})
}

// Keyed is a table, whatever its rows are.
type Keyed[K comparable] interface {
	OnKey(func(K))
	Holds(K) bool
}

// Mutable is a table as its one writer has it.
type Mutable[K comparable, V any] struct {
	*Table[K, V]
	same func(a, b V) bool
	// keeps is set if a row stays when an equal one is written. Followers know it, and may have kept its pointers.
	keeps bool
}

// NewTable returns an empty table, whose rows are compared by all that they hold.
func NewTable[K comparable, V any](g *Graph) Mutable[K, V] {
	t := Over(g, map[K]V{}, equal[V])
	t.keeps = true
	return t
}

// Over returns a table that keeps its rows in a map. A row that is the same as the one before takes its place, and
// nobody is told.
func Over[K comparable, V any](g *Graph, rows map[K]V, same func(a, b V) bool) Mutable[K, V] {
	return Mutable[K, V]{&Table[K, V]{rows: rows, watch: NewWatch[K](g)}, same, false}
}

func equal[V any](a, b V) bool { return reflect.DeepEqual(a, b) }

// Identical compares rows that are pointers to what nobody changes.
func Identical[V comparable](a, b V) bool { return a == b }

// Set writes a row.
func (t Mutable[K, V]) Set(k K, v V) {
	t.watch.g.writes()
	was, had := t.rows[k]
	if !had || !t.same(was, v) {
		t.rows[k] = v
		t.changed(k, was, v, had, true)
	} else if !t.keeps {
		t.rows[k] = v
	}
}

// Delete removes a row, if there is one.
func (t Mutable[K, V]) Delete(k K) {
	t.watch.g.writes()
	if was, had := t.rows[k]; had {
		var none V
		delete(t.rows, k)
		t.changed(k, was, none, true, false)
	}
}

// Put is Set if the row is to be there, else Delete.
func (t Mutable[K, V]) Put(k K, v V, there bool) {
	if there {
		t.Set(k, v)
	} else {
		t.Delete(k)
	}
}

// Replace writes all rows, and removes the others.
func (t Mutable[K, V]) Replace(rows map[K]V) {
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

func (t *Table[K, V]) changed(k K, was, is V, had, has bool) {
	t.watch.Changed(k)
	t.watch.g.changed(&t.all)
	if had != has {
		t.watch.g.changed(&t.keys)
	}
	for _, f := range t.followers {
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
