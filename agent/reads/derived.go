package reads

import "slices"

// Project returns a table that is derived from the source table, row by row, and is kept up to date. Each source row
// keeps its key, and the function convert computes its new value. The row is left out if convert returns false. Readers
// of the new table are notified only when the derived value changes.
func Project[K comparable, V, P any](from *Table[K, V], convert func(K, V) (P, bool)) *Table[K, P] {
	t := NewTable[K, P](from.g)
	from.Follow(func(k K, _, is V, _, has bool) {
		var p P
		if has {
			p, has = convert(k, is)
		}
		t.Put(k, p, has)
	})
	return t.Table
}

// Index returns a secondary index of the source table, which is kept up to date. The index maps each index key to a
// list of entries, sorted by the function order.
//
// Index calls indexRow for each source row. That callback must call its add argument once for each index key and entry
// of the row, and must depend only on the row. Two rows must not add the same entry under the same key. A list read
// from the index is valid only until the next write.
func Index[K, I, E comparable, V any](
	from *Table[K, V], order func(a, b E) int, indexRow func(k K, v V, add func(I, E)),
) *Table[I, []E] {
	type pair struct {
		key   I
		entry E
	}
	// Lists are modified in place, so every write must count as a change.
	t := Over(from.g, map[I][]E{}, func(_, _ []E) bool { return false })
	find := func(list []E, e E) (at int, found bool) {
		at, _ = slices.BinarySearchFunc(list, e, order)
		for ; at < len(list) && order(list[at], e) == 0; at++ {
			if list[at] == e {
				return at, true
			}
		}
		return at, false
	}
	var stays map[pair]bool // while a row is replaced: the entries of its new version
	add := func(key I, e E) {
		if stays != nil {
			stays[pair{key, e}] = true
		}
		if at, found := find(t.rows[key], e); !found {
			t.Set(key, slices.Insert(t.rows[key], at, e))
		}
	}
	remove := func(key I, e E) {
		if at, found := find(t.rows[key], e); found && !stays[pair{key, e}] {
			list := slices.Delete(t.rows[key], at, at+1)
			t.Put(key, list, len(list) > 0)
		}
	}
	from.Follow(func(k K, was, is V, had, has bool) {
		if had && has {
			stays = map[pair]bool{}
		}
		if has {
			indexRow(k, is, add)
		}
		if had {
			indexRow(k, was, remove)
		}
		stays = nil
	})
	return t.Table
}

// Derive returns a getter for the cached result of the function compute. compute runs again when a table that it read
// has changed. compute must not read tables that are written by functions registered with Each or Graph.Rule. A Reader
// that has called the getter is notified only if the result changes.
func Derive[V any](g *Graph, compute func() V) func() V {
	value := NewValue(g, new(V))
	rule := g.Rule(func() { value.Set(compute()) })
	return func() V {
		rule.runDue()
		return value.Get()
	}
}
