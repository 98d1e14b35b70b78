package boundary

// Turns lets a loop take all events that are queued before it looks what to do: one turn serves them all.
type Turns struct {
	post            func(f func())
	turn            func()
	posted, stopped bool
}

// NewTurns returns turns that take does. Post queues a function behind the events.
func NewTurns(post func(f func()), turn func()) *Turns { return &Turns{post: post, turn: turn} }

// Wake has a turn taken, unless one is due already.
func (t *Turns) Wake() {
	if t.posted || t.stopped {
		return
	}
	t.posted = true
	t.post(func() {
		t.posted = false
		if !t.stopped {
			t.turn()
		}
	})
}

// Due reports whether a turn will be taken.
func (t *Turns) Due() bool { return t.posted }

// Stop ends the turns, also one that is due.
func (t *Turns) Stop() { t.stopped = true }

// Stopped reports whether Stop was called.
func (t *Turns) Stopped() bool { return t.stopped }
