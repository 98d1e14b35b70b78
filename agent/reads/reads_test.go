package reads

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// A reader is notified once when something that its last run read changes, including a key that was absent. It is not
// notified of other changes.
func TestReaderNotifications(t *testing.T) {
	g := &Graph{}
	watch := NewWatch[string](g)
	table := newMutable(&store[string, int]{rows: map[string]int{}, watch: watch, same: equal[int]})
	notified := 0
	r := NewReader(func() { notified++ })
	for i, c := range []struct {
		read, write func()
		want        int
	}{
		{func() { table.Get("a") }, func() { table.Set("a", 1); table.Set("a", 2) }, 1},
		{func() { table.Get("a") }, func() { table.Set("a", 2); table.Set("b", 1) }, 0},
		{func() { table.Get("b") }, func() { table.Delete("a") }, 0},
		{func() { table.Get("b") }, func() { table.Delete("b") }, 1},
		{func() { table.Len() }, func() { table.Set("c", 1) }, 1},
		{func() { Keys(table.Keyed, cmp.Compare) }, func() { table.Set("c", 2) }, 0},
		{func() { table.All() }, func() { table.Set("c", 3) }, 1},
		{func() { table.Set("c", table.Get("c")+1) }, func() {}, 0},
	} {
		notified = 0
		g.Run(r, c.read)
		c.write()
		if notified != c.want {
			t.Errorf("case %d: told %d times, want %d", i, notified, c.want)
		}
	}
	r.Forget()
	if len(watch.cells) != 0 {
		t.Errorf("cells that nobody reads are kept: %v", watch.cells)
	}
}

func TestPureMustNotWrite(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("the write went through")
		}
	}()
	g := &Graph{}
	g.Pure(func() { NewTable[string, int](g).Set("a", 1) })
}

// After each random write, an index, a projection, a derived value and a per-key rule must match a computation from
// scratch. The rule must run only for keys whose list has changed.
func TestDerivedTables(t *testing.T) {
	g := &Graph{}
	random := rand.New(rand.NewPCG(1, 2))
	rows := NewTable[int, []int](g)
	index := Index(rows.Table, cmp.Compare, func(k int, list []int, add func(int, int)) {
		for _, v := range list {
			add(v, k)
		}
	})
	lengths := Project(rows.Table, func(_ int, list []int) (int, bool) { return len(list), len(list) > 0 })
	filled := Derive(g, lengths.Len)
	copies := NewTable[int, []int](g)
	runs := 0
	Each(index, cmp.Compare, func(v int) {
		runs++
		copies.Put(v, slices.Clone(index.Get(v)), index.Has(v))
	})
	for range 2000 {
		list := make([]int, random.IntN(4))
		for i := range list {
			list[i] = random.IntN(8)
		}
		rows.Put(random.IntN(6), list, random.IntN(4) > 0)
		want := map[int][]int{}
		full := 0
		changed := 0
		for _, k := range Keys(rows.Keyed, cmp.Compare) {
			for _, v := range slices.Compact(slices.Sorted(slices.Values(rows.Get(k)))) {
				want[v] = append(want[v], k)
			}
			full += min(len(rows.Get(k)), 1)
		}
		for v := range 8 {
			if !slices.Equal(copies.Get(v), want[v]) {
				changed++
			}
		}
		if got := filled(); got != full {
			t.Fatalf("%d rows are filled, want %d", got, full)
		}
		runs = 0
		g.Settle()
		if !maps.EqualFunc(copies.All(), want, slices.Equal) || runs != changed || g.Due() {
			t.Fatalf("after %d runs for %d changes the index of %v is %v", runs, changed, rows.All(), copies.All())
		}
	}
}
