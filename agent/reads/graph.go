// Package reads provides tables that record who reads them, so that dependencies are tracked automatically. Start with
// Table and Graph.Run.
//
//	Table ── cell of a key ◀──edge── Reader: a unit, or a rule
//	      ── cell of the set of keys     │
//	      ── cell of all rows            └── notified once when a cell that it read has changed
//
// A function runs under a Reader, and each read of a table adds an edge, even if the key is absent. A write that
// changes a row notifies the readers of its cells. The next run replaces the edges. The package is not safe for
// concurrent use.
package reads

// Graph tracks the dependencies between tables and their readers. The zero value is ready to use.
type Graph struct {
	// Wake, if set, is called when a rule needs to run. The owner of the Graph should then call Settle soon.
	Wake func()

	current *Reader // nil: reads are not recorded
	pure    bool
	runs    uint64
	rules   []interface{ runDue() bool }
	due     int // number of pending pairs of a rule and a key
}

// Reader records the dependencies of one function: the table rows and other values that the function read during its
// last run.
type Reader struct {
	notify func()
	edges  *edge
	run    uint64
	stale  bool
}

// NewReader returns a Reader with the callback notify. After each Graph.Run of the Reader, notify is called at most
// once: when any data that the run has read changes.
func NewReader(notify func()) *Reader { return &Reader{notify: notify} }

// cell is the smallest thing that a reader can depend on: one row, a table's set of keys, all its rows, or a Value.
type cell struct {
	first *edge
	run   uint64              // the last run that read the cell, to avoid duplicate edges
	owner interface{ drop() } // set if the cell should be dropped when it has no readers
}

// edge records that a reader depends on a cell. It is in two linked lists: the cell's (prev and next) and the reader's
// (sibling).
type edge struct {
	cell                *cell
	reader              *Reader
	prev, next, sibling *edge
}

// Run calls f, and replaces the dependencies of the reader r with everything that f reads. Writes made by f itself do
// not notify r.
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

// Pure calls f with writes forbidden. A write to one of the Graph's tables during f is a programming error, and panics.
// A nested Graph.Run may write.
func (g *Graph) Pure(f func()) {
	was := g.pure
	g.pure = true
	f()
	g.pure = was
}

// Forget removes all dependencies of the reader, so that it gets no notifications until its next run.
func (r *Reader) Forget() {
	for e := r.edges; e != nil; e = e.sibling {
		if e.next != nil {
			e.next.prev = e.prev
		}
		if e.prev != nil {
			e.prev.next = e.next
			continue
		}
		e.cell.first = e.next
		if e.next == nil && e.cell.owner != nil {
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

// Watch tracks dependencies by key for data that is stored outside a Table. Readers call Read, and the owner of the
// data calls Changed.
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

// NewWatch returns a Watch in the graph g, on which no Reader depends yet.
func NewWatch[K comparable](g *Graph) *Watch[K] { return &Watch[K]{g: g, cells: map[K]*keyCell[K]{}} }

// Read records that the currently running Reader depends on the key k. It does nothing if no Reader is running.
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

// Changed notifies the readers that depend on key k.
func (w *Watch[K]) Changed(k K) {
	w.g.checkWritable()
	if c := w.cells[k]; c != nil {
		w.g.changed(&c.cell)
	}
}
