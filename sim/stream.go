package sim

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
)

// Stream sends at a steady beat: a new connection each time, or one packet of one connection. In the
// simulator it also sends after every effect of any agent, so that no step of a Change goes unseen.
type Stream struct {
	w          *World
	name       string
	flow       Flow
	from       func() (*Source, error) // where it comes from now: a Pod may have been started anew
	every      time.Duration
	singleConn bool
	conn       *Conn
	timer      boundary.Timer
	ended      bool
	// Beats are what every packet experienced, in order.
	Beats []Result

	began  time.Duration
	lost   bool   // a packet was
	onLost func() // is called when the first one is

	arrived map[arrival]bool
	gaps    map[string]bool // the fields that would have prevented the losses so far
	// everyEndpoint is set if Flow.EveryEndpoint applies, and tried is World.changes when they were tried last.
	everyEndpoint   bool
	lastTriedChange uint64
}

// arrival is what the expectations of a stream can say about a packet that arrived.
type arrival struct {
	backend string
	port    uint16
	source  netip.Addr
}

func arrivalOf(r Result) arrival { return arrival{r.Backend, r.Port, r.Source} }

// branches returns the ways that a connection of the stream can take now.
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

// addNew makes a branch a beat if it is the first that is lost, the first with its kind of Gap, or the first that
// arrives at its endpoint.
func (s *Stream) addNew(branches []Branch) {
	for _, b := range branches {
		lost := b.Verdict != OK && (!s.lost || (b.Gap != nil && !s.gaps[b.Gap.Field()]))
		if lost || (b.Arrived && !s.arrived[arrivalOf(b.Result)]) {
			s.add(b.Result)
		}
	}
}

// checkStreamsForLoss is called when a change may have begun a loss that ends before the next beat.
func (w *World) checkStreamsForLoss() {
	w.changes++
	for _, s := range w.streams {
		if s.everyEndpoint && !w.inBeat {
			s.addNew(s.branches())
		}
	}
}

// StartStream starts a stream. from is asked before every new connection.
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

// OnLost has f called at the moment at which the first packet is lost: at once if one was. f may only peek.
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

// afterEffect has every stream send once more.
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
