package sim

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
)

// Stream sends traffic at a fixed interval: either a new connection each time, or one more packet of a single
// connection. Each send is called a beat. In the simulator a stream also sends after every effect of any agent, so that
// it tests each intermediate state of a Change.
type Stream struct {
	w          *World
	name       string
	flow       Flow
	from       func() (*Source, error) // returns the current source; a Pod may have restarted
	every      time.Duration
	singleConn bool
	conn       *Conn
	timer      boundary.Timer
	ended      bool
	// Beats are the results of all sends so far, in order.
	Beats []Result

	began  time.Duration
	lost   bool   // set once a packet has been lost
	onLost func() // called at the first loss

	arrived map[arrival]bool
	gaps    map[string]bool // the fields that would have prevented the losses so far
	// everyEndpoint is set if Flow.EveryEndpoint applies. lastTriedChange is the value of World.changes when the
	// endpoints were last tried.
	everyEndpoint   bool
	lastTriedChange uint64
}

// arrival holds the properties of a delivered packet that a stream's expectations can check.
type arrival struct {
	backend string
	port    uint16
	source  netip.Addr
}

func arrivalOf(r Result) arrival { return arrival{r.Backend, r.Port, r.Source} }

// branches tries every path that a connection of the stream can take now. It returns nil inside a peek, or on an error.
func (s *Stream) branches() []Branch {
	s.lastTriedChange = s.w.changes
	if s.w.peek != nil {
		return nil
	}
	f := s.flow
	var err error
	if f.From, err = s.from(); err != nil {
		return nil // the next beat reports it
	}
	branches, _ := s.w.Branches(f) // and this error too
	return branches
}

// addNew adds a branch to Beats only if it shows something new: the first loss, the first loss with its kind of Gap, or
// the first arrival with its backend, port and source.
func (s *Stream) addNew(branches []Branch) {
	for _, b := range branches {
		lost := b.Verdict != OK && (!s.lost || (b.Gap != nil && !s.gaps[b.Gap.Field()]))
		if lost || (b.Arrived && !s.arrived[arrivalOf(b.Result)]) {
			s.add(b.Result)
		}
	}
}

// checkStreamsForLoss makes the streams with everyEndpoint try all endpoints now. It is called after a change that may
// cause a loss which ends before the next beat.
func (w *World) checkStreamsForLoss() {
	w.changes++
	for _, s := range w.streams {
		if s.everyEndpoint && !w.inBeat {
			s.addNew(s.branches())
		}
	}
}

// StartStream starts a stream that sends flow now, and then at the interval every. If one is set, it keeps a single
// connection. from is called for the source of each new connection.
func (w *World) StartStream(name string, flow Flow, from func() (*Source, error), every time.Duration,
	one bool) *Stream {
	s := &Stream{w: w, name: name, flow: flow, from: from, every: every, singleConn: one, began: w.Now()}
	s.gaps = map[string]bool{}
	s.arrived = map[arrival]bool{}
	s.everyEndpoint = flow.EveryEndpoint && !one && flow.SPort == 0 && w.CanPeek()
	w.streams = append(w.streams, s)
	s.beat()
	s.arm()
	return s
}

func (s *Stream) arm() {
	s.timer = s.w.queue.After(s.every, boundary.Background, "stream "+s.name, "beat", func() {
		if s.ended {
			return
		}
		s.beat()
		s.arm()
	})
}

// OnLost calls f when the stream first loses a packet, or at once if it already has. f may send packets only inside
// Peek.
func (s *Stream) OnLost(f func()) {
	s.onLost = f
	if s.lost {
		f()
	}
}

// Stop ends the stream.
func (s *Stream) Stop() {
	if s.ended {
		return
	}
	s.ended = true
	s.timer.Stop()
	if s.conn != nil {
		s.conn.Close()
	}
	for i, o := range s.w.streams {
		if o == s {
			s.w.streams = append(s.w.streams[:i:i], s.w.streams[i+1:]...)
			break
		}
	}
}

func (s *Stream) beat() {
	var branches []Branch
	if s.everyEndpoint && (s.lastTriedChange != s.w.changes || len(s.Beats) == 0) {
		branches = s.branches() // before the connection, which session affinity would bind to one endpoint
	}
	s.add(s.send())
	s.addNew(branches)
}

func (s *Stream) add(r Result) {
	r.At = s.w.Now() - s.began
	s.Beats = append(s.Beats, r)
	if r.Arrived {
		s.arrived[arrivalOf(r)] = true
	}
	if r.Gap != nil {
		s.gaps[r.Gap.Field()] = true
	}
	if r.Verdict != OK && !s.lost {
		s.lost = true
		if s.onLost != nil {
			s.onLost()
		}
	}
}

func (s *Stream) send() Result {
	if s.singleConn && s.conn != nil {
		return s.conn.Send()
	}
	src, err := s.from()
	if err != nil {
		return Result{Verdict: Drop, Cause: CauseSendFailed, Note: err.Error()}
	}
	f := s.flow
	f.From = src
	if s.everyEndpoint && f.Unbound {
		if all, err := s.w.Branches(f); err == nil {
			return all[len(s.Beats)%len(all)].Result
		}
	}
	c, err := s.w.traffic.dial(&f)
	if err != nil {
		return Result{Verdict: Drop, Cause: CauseSendFailed, Note: err.Error()}
	}
	if s.singleConn {
		s.conn = c
	} else {
		defer c.Close()
	}
	return c.last
}

// afterEffect makes every stream send once, and then calls World.AfterEffect. It does nothing while the streams are
// already sending.
func (w *World) afterEffect(*Node) {
	if w.inBeat {
		return
	}
	w.inBeat = true
	w.changes++
	for _, s := range append([]*Stream(nil), w.streams...) {
		s.beat()
	}
	w.inBeat = false
	if w.AfterEffect != nil {
		w.AfterEffect()
	}
}
