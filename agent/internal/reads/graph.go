// Package reads has tables that remember who read them, so that nobody lists by hand what depends on what.
//
//	Table ── cell of a key ◀──edge── Reader: a unit, or a rule
//	      ── cell of the set of keys     │
//	      ── cell of all rows            └── told once when a cell that it read has changed
//
// A function runs under a Reader, and each read of a table adds an edge: also that of a key which is absent. A write
// that changes a row tells the readers of its cells. The next run replaces the edges. All of it is for one goroutine.
package reads

// Graph joins tables and their readers. The zero value is ready.
type Graph struct {
	// Wake, if set, is called when a rule becomes due: Settle is to be called soon.
	Wake func()

	current *Reader // nil: reads are not recorded
	pure    bool
	runs    uint64
	rules   []interface{ runDue() bool }
	due     int // rules, for each of their keys
}

// Reader is one function that reads tables.
type Reader struct {
	notify func()
	edges  *edge
	run    uint64
	stale  bool
}

// NewReader returns a reader that calls tell when something has changed that its last run read.
func NewReader(notify func()) *Reader { return &Reader{notify: notify} }

// cell is something that can be read and can change.
type cell struct {
	first *edge
	run   uint64              // that read it last: a run needs one edge only
	owner interface{ drop() } // of a cell that exists only while it is read
}

// edge is in two lists: that of its cell, and by sibling that of its reader.
type edge struct {
	cell                *cell
	reader              *Reader
	prev, next, sibling *edge
}

// Run calls f, and records what it reads in the place of what r read before. What f writes does not make r stale.
func (g *Graph) Run(r *Reader, f func()) {
	r.Forget()
	g.runs++
	r.run = g.runs
	r.stale = false
	current := g.current
	pure := g.pure
	g.current = r
	g.pure = false
	f()
	g.current = current
	g.pure = pure
}

// Pure calls f, which must not write a table: that is a mistake in the program, and panics.
func (g *Graph) Pure(f func()) {
	was := g.pure
	g.pure = true
	f()
	g.pure = was
}

// Forget drops what r has read.
func (r *Reader) Forget() {
	for e := r.edges; e != nil; e = e.sibling {
		if e.next != nil {
			e.next.prev = e.prev
		}
		if e.prev != nil {
			e.prev.next = e.next
		} else if e.cell.first = e.next; e.next == nil && e.cell.owner != nil {
			e.cell.owner.drop()
		}
	}
	r.edges = nil
}

func (g *Graph) read(c *cell) {
	r := g.current
	if r == nil || c.run == r.run {
		return
	}
	e := &edge{cell: c, reader: r, next: c.first, sibling: r.edges}
	if c.first != nil {
		c.first.prev = e
	}
	c.first = e
	c.run = r.run
	r.edges = e
}

func (g *Graph) changed(c *cell) {
	for e := c.first; e != nil; e = e.next {
		if r := e.reader; !r.stale && r != g.current {
			r.stale = true
			r.notify()
		}
	}
}

func (g *Graph) checkWritable() {
	if g.pure {
		panic("reads: a table is written by a function that is to be pure")
	}
}

// Watch has a cell for each key that is read. It makes something readable that is kept elsewhere.
type Watch[K comparable] struct {
	g     *Graph
	cells map[K]*keyCell[K]
}

type keyCell[K comparable] struct {
	cell
	watch *Watch[K]
	key   K
}

func (c *keyCell[K]) drop() { delete(c.watch.cells, c.key) }

// NewWatch returns a watch that nobody has read.
func NewWatch[K comparable](g *Graph) *Watch[K] { return &Watch[K]{g: g, cells: map[K]*keyCell[K]{}} }

// Read records that the running reader depends on a key.
func (w *Watch[K]) Read(k K) {
	if w.g.current == nil {
		return
	}
	c := w.cells[k]
	if c == nil {
		c = &keyCell[K]{watch: w, key: k}
		c.owner = c
		w.cells[k] = c
	}
	w.g.read(&c.cell)
}

// Changed tells those who have read a key.
func (w *Watch[K]) Changed(k K) {
	w.g.checkWritable()
	if c := w.cells[k]; c != nil {
		w.g.changed(&c.cell)
	}
}
