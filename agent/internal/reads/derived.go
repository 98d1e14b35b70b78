package reads

import "slices"

// Project returns a table that has a part of each row of another one, or leaves the row out. Its readers are not told
// of changes in the other parts.
func Project[K comparable, V, P any](from *Table[K, V], part func(K, V) (P, bool)) *Table[K, P] {
	t := NewTable[K, P](from.g)
	from.Follow(func(k K, _, is V, _, has bool) {
		var p P
		if has {
			p, has = part(k, is)
		}
		t.Put(k, p, has)
	})
	return t.Table
}

// Index returns a table of the entries that the rows of another one give, in an order. The entries depend on their row
// alone, and two rows do not give the same entry under one key. A list that was read is good until the next write.
func Index[K, I, E comparable, V any](
	from *Table[K, V], order func(a, b E) int, entries func(k K, v V, add func(I, E)),
) *Table[I, []E] {
	type pair struct {
		key   I
		entry E
	}
	// A list is changed in place, so that it is never the same as before.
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
	var stays map[pair]bool // of a row that is replaced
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
			entries(k, is, add)
		}
		if had {
			entries(k, was, remove)
		}
		stays = nil
	})
	return t.Table
}

// Derive returns the getter of a value that follows from tables which no rule writes. Its readers are told only if the
// result is another one.
func Derive[V any](g *Graph, compute func() V) func() V {
	value := NewValue(g, new(V))
	rule := g.Rule(func() { value.Set(compute()) })
	return func() V {
		rule.runDue()
		return value.Get()
	}
}
