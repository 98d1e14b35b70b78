package boundary

// Turns schedules the work function of an event loop, and coalesces wake-ups: one call of the function, a turn, runs
// after all events that are already queued, however many of them called Wake.
type Turns struct {
	post            func(f func())
	turn            func()
	posted, stopped bool
}

// NewTurns returns a Turns that calls turn for each turn. post must queue its argument behind the pending events.
func NewTurns(post func(f func()), turn func()) *Turns { return &Turns{post: post, turn: turn} }

// Wake schedules a turn, unless one is already scheduled or Stop was called.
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

// Due reports whether a turn is scheduled and has not started yet.
func (t *Turns) Due() bool { return t.posted }

// Stop prevents all further turns, including one that is already scheduled.
func (t *Turns) Stop() { t.stopped = true }

// Stopped reports whether Stop was called.
func (t *Turns) Stopped() bool { return t.stopped }
