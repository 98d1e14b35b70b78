package reads

import "slices"

// Rules is a function that runs for each of some keys, and again when what it read for one has changed. It may write
// tables: what follows from several rows, or from its own past, is derived so.
type Rules[K comparable] struct {
	g       *Graph
	order   func(a, b K) int
	has     func(K) bool
	f       func(K)
	readers map[K]*Reader
	due     map[K]bool
}

// Each has f run for each key of a table, and once more when the key has gone.
func Each[K comparable, V any](t *Table[K, V], order func(a, b K) int, f func(K)) *Rules[K] {
	r := newRules(t.g, order, t.Holds, f)
	t.OnKey(r.Again)
	return r
}

// Rule has f run, and again when what it read has changed.
func (g *Graph) Rule(f func()) *Rules[struct{}] {
	r := newRules(g, func(_, _ struct{}) int { return 0 }, func(struct{}) bool { return true }, func(struct{}) { f() })
	r.Again(struct{}{})
	return r
}

func newRules[K comparable](g *Graph, order func(a, b K) int, has func(K) bool, f func(K)) *Rules[K] {
	r := &Rules[K]{g: g, order: order, has: has, f: f, readers: map[K]*Reader{}, due: map[K]bool{}}
	g.rules = append(g.rules, r)
	return r
}

// Again has the rule run for a key because of what no table has: a timer, or an answer.
func (r *Rules[K]) Again(k K) {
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
			reader = NewReader(func() { r.Again(k) })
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

// Settle runs rules until none is due: always the one that was made first, so that a rule sees the results of those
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

// Due reports whether Settle has something to do.
func (g *Graph) Due() bool { return g.due > 0 }
