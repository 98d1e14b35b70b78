package boundary

// Turns schedules the work function of an event loop. One call of that function is a turn. A turn runs after all events
// that are already queued, and several calls of Wake before then result in a single turn.
type Turns struct {
	post            func(f func())
	turn            func()
	posted, stopped bool
}

// NewTurns returns a Turns that schedules calls of workFunc. The caller supplies the function post, which must queue
// its argument behind the event loop's pending events.
func NewTurns(post func(f func()), workFunc func()) *Turns { return &Turns{post: post, turn: workFunc} }

// Wake schedules a call of the work function, unless one is already scheduled or Stop was called.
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

// Due reports whether Wake has queued a call of the work function that the event loop has not reached yet.
func (t *Turns) Due() bool { return t.posted }

// Stop prevents all further calls of the work function, including one that is already scheduled.
func (t *Turns) Stop() { t.stopped = true }

// Stopped reports whether Stop was called.
func (t *Turns) Stopped() bool { return t.stopped }
