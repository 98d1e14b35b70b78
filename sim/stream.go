package sim

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/sim/packet"
)

// Stream sends traffic at a fixed interval: either a new connection each time, or one more packet of a single
// connection. Each send is called a beat. A stream also sends after every write by any agent, so that it tests each
// intermediate state of the nodes.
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
	// Beats are the results of all sends so far, in order. Flow.EveryEndpoint may add results for other endpoints.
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
	// failing is the result of an endpoint that failed when the endpoints were last tried, or nil. hasWorking is set if
	// another endpoint replied then.
	failing    *Result
	hasWorking bool

	// Loss and LossTrace describe a packet that a stream with a single connection has lost. LossTrace is nil unless the
	// stream has lost two packets in a row.
	Loss      Result
	LossTrace []packet.TraceStep
	// Worst has the worst result at each moment at which the stream has sent. Unlike Stream.Beats, it does not depend on
	// which endpoint a connection went to, because it has a loss for as long as any endpoint fails.
	Worst []worstResult
	// OnOutage, if set, is called whenever a loss follows a reply in Worst. It may send packets only inside World.Peek.
	OnOutage func()
	// Node, if set, makes the stream send extra probes only after writes by this node's agent, not by any agent.
	Node *Node
}

// arrival holds the properties of a delivered packet that a stream's expectations can check.
type arrival struct {
	backend string
	port    uint16
	source  netip.Addr
}

func arrivalOf(r Result) arrival { return arrival{r.Backend, r.Port, r.Source} }

// branches tries every path that a new connection of the stream can take now; see World.Branches. It returns nil inside
// World.Peek, or on an error.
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
	s.failing = nil
	if i := slices.IndexFunc(branches, func(b Branch) bool { return b.Verdict != OK }); i >= 0 {
		s.failing = &branches[i].Result
	}
	s.hasWorking = slices.ContainsFunc(branches, func(b Branch) bool { return b.Verdict == OK })
	return branches
}

// addNew appends the results of the given branches to s.Beats, but only the results that show the stream something new:
//   - its first loss;
//   - its first loss with a certain value of Result.Gap.Field;
//   - its first arrival with a certain combination of backend, port and source address.
func (s *Stream) addNew(branches []Branch) {
	for _, b := range branches {
		lost := b.Verdict != OK && (!s.lost || (b.Gap != nil && !s.gaps[b.Gap.Field()]))
		if lost || (b.Arrived && !s.arrived[arrivalOf(b.Result)]) {
			s.add(b.Result)
		}
	}
}

// checkStreamsForLoss makes each stream with Flow.EveryEndpoint try all its endpoints now. It is called after a change
// that may cause a short outage, which would be over before the stream's next regular send.
func (w *World) checkStreamsForLoss() {
	w.changes++
	for _, s := range w.streams {
		if !s.everyEndpoint || w.inBeat {
			continue
		}
		s.addNew(s.branches())
		if s.failing != nil {
			s.addWorst(*s.failing)
		}
	}
}

// StartStream starts a stream that sends the given flow now, and then repeatedly at the given interval. If singleConn
// is true, all packets use one connection. If it is false, each send opens a new connection. getClient supplies the
// client of each new connection.
func (w *World) StartStream(name string, flow Flow, getClient func() (*Source, error), interval time.Duration,
	singleConn bool) *Stream {
	s := &Stream{w: w, name: name, flow: flow, from: getClient, every: interval, singleConn: singleConn, began: w.Now()}
	s.gaps = map[string]bool{}
	s.arrived = map[arrival]bool{}
	s.everyEndpoint = flow.EveryEndpoint && !singleConn && flow.SPort == 0 && w.CanPeek()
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

// OnLost calls f when the stream first loses a packet, or at once if the stream has already lost one. f may send
// packets only inside World.Peek.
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
	r := s.send()
	if branches == nil && s.failing != nil && r.Verdict == OK {
		s.branches() // the failing endpoint may have recovered without any change, or the connection was lucky
	}
	s.add(r)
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
	s.addWorst(r)
}

// addWorst adds the result r to privateStream.Worst, or else the result of a failing endpoint.
func (s *Stream) addWorst(r Result) {
	if r.Verdict == OK && s.failing != nil {
		r = *s.failing
	}
	r.At = s.w.Now() - s.began
	followsReply := len(s.Worst) > 0 && s.Worst[len(s.Worst)-1].Verdict == OK
	s.Worst = append(s.Worst, worstResult{Result: r, Partly: s.failing != nil && s.hasWorking})
	if r.Verdict != OK && followsReply && s.OnOutage != nil {
		s.OnOutage()
	}
}

// sendOnConn sends the next packet of the stream's single connection. Tracing is slow, so it traces a packet only if
// the previous packet was lost, and until it has the trace of a loss.
func (s *Stream) sendOnConn() (r Result) {
	if s.conn.last.Verdict == OK || s.conn.Reset || s.LossTrace != nil || s.w.tracer != nil {
		return s.conn.Send()
	}
	trace := s.w.Traced(func() { r = s.conn.Send() })
	if r.Verdict != OK {
		s.Loss = r
		s.LossTrace = trace
	}
	return r
}

func (s *Stream) send() Result {
	if s.singleConn && s.conn != nil {
		return s.sendOnConn()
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

// afterEffect is called after each operation that the agent of n or the controller has performed. It makes the traffic
// streams send once, and then calls World.AfterEffect. It does nothing if it is called again during those sends.
func (w *World) afterEffect(n *Node) {
	if w.inBeat {
		return
	}
	w.inBeat = true
	w.changes++
	for _, s := range append([]*Stream(nil), w.streams...) {
		if only := s.Node; only == nil || only == n {
			s.beat()
		}
	}
	w.inBeat = false
	if w.AfterEffect != nil {
		w.AfterEffect()
	}
}

// SampleNodes makes the streams that are limited to one node send now. The runner calls it after a step, whose effect
// on a health check may be over before the next regular send.
func (w *World) SampleNodes() {
	for _, s := range slices.Clone(w.streams) {
		if s.Node != nil {
			s.beat()
		}
	}
}

// sampleSoon makes the streams that are limited to the node n send when the current event is over.
func (w *World) sampleSoon(n *Node) {
	for _, s := range w.streams {
		if s.Node != n {
			continue
		}
		w.queue.After(0, boundary.Background, "stream "+s.name, "beat", func() {
			if !s.ended {
				s.beat()
			}
		})
	}
}

// worstResult is an element of Stream.Worst.
type worstResult struct {
	Result
	// Partly is set if the connection was lost, but one to another endpoint would have got a reply.
	Partly bool
}
