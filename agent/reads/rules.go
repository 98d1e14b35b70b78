package reads

import "slices"

// Rules runs a function for each key of a set, and runs it again for a key when anything that it read for this key has
// changed. The function may write to tables. Use it to derive data that depends on several rows or on history.
type Rules[K comparable] struct {
	g       *Graph
	order   func(a, b K) int
	has     func(K) bool
	f       func(K)
	readers map[K]*Reader
	due     map[K]bool
}

// Each registers the function f to run for every key that is in the table t or is added later, and once more after a
// key is removed. f also runs again for a key when anything that it read for that key has changed. The pending runs
// happen during Graph.Settle, with the keys sorted by the function order.
func Each[K comparable, V any](t *Table[K, V], order func(a, b K) int, f func(K)) *Rules[K] {
	r := newRules(t.g, order, t.Holds, f)
	t.OnKey(r.Requeue)
	return r
}

// Rule schedules f to run during the next Settle, and again whenever anything that it read has changed.
func (g *Graph) Rule(f func()) *Rules[struct{}] {
	r := newRules(g, func(_, _ struct{}) int { return 0 }, func(struct{}) bool { return true }, func(struct{}) { f() })
	r.Requeue(struct{}{})
	return r
}

func newRules[K comparable](g *Graph, order func(a, b K) int, has func(K) bool, f func(K)) *Rules[K] {
	r := &Rules[K]{g: g, order: order, has: has, f: f, readers: map[K]*Reader{}, due: map[K]bool{}}
	g.rules = append(g.rules, r)
	return r
}

// Requeue schedules the registered function to run for the key k during the next Graph.Settle. Use it for triggers that
// are not in any table, such as a timer or an API response.
func (r *Rules[K]) Requeue(k K) {
	if r.due[k] {
		return
	}
	r.due[k] = true
	r.g.due++
	if r.g.Wake != nil {
		r.g.Wake()
	}
}

func (r *Rules[K]) runDue() bool {
	if len(r.due) == 0 {
		return false
	}
	due := keysOf(r.due)
	slices.SortFunc(due, r.order)
	for _, k := range due {
		delete(r.due, k)
		r.g.due--
		reader := r.readers[k]
		if reader == nil {
			reader = NewReader(func() { r.Requeue(k) })
			r.readers[k] = reader
		}
		r.g.Run(reader, func() { r.f(k) })
		if !r.has(k) {
			reader.Forget()
			delete(r.readers, k)
		}
	}
	return true
}

// Settle runs the pending rules until none is left. A rule is a function that was registered with Each or Graph.Rule.
// Settle always picks the pending rule that was created first, so that each rule sees the results of the rules created
// before it.
func (g *Graph) Settle() {
	for g.due > 0 {
		for _, r := range g.rules {
			if r.runDue() {
				break
			}
		}
	}
}

// Due reports whether any function registered with Each or Graph.Rule is waiting for Settle to run it.
func (g *Graph) Due() bool { return g.due > 0 }
