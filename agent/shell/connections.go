package shell

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"towtank/agent"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/seen"
)

const (
	// mostWaiting is how many reports of each kind may wait for the loop.
	mostWaiting = 4000
	// logEvery and countEvery are how often the flow log is written, and how often the meters are read.
	logEvery   = 250 * time.Millisecond
	countEvery = time.Second
)

// Connections brings the switch's reports of new connections to the loop, and the loop's records to their readers.
type Connections struct {
	q    *Queue
	loop func() *agent.Loop

	held        atomic.Int32 // how many calls of Hold wait for the loop
	lostAnswers atomic.Uint64

	mu      sync.Mutex
	waiting []report
	answers int    // how many of those are DNS answers
	copies  int    // how many of those are of allowed connections
	missed  uint64 // the other reports that were discarded since the meters were read
	// reported is set if the meters may have changed since they were read.
	reported bool
}

// report is a connection, or else a packet of a DNS answer. They share a queue, so that the loop knows the name of an
// address when it records the first connection to it.
type report struct {
	pipeline.Report
	answer *pipeline.Answer
}

// NewConnections returns a Connections without reports. loop is called on the queue's goroutine.
func NewConnections(q *Queue, loop func() *agent.Loop) *Connections {
	return &Connections{q: q, loop: loop}
}

// PacketIn takes a packet of the switch, on any goroutine. All reports that wait are one event for the loop.
func (c *Connections) PacketIn(in *openflow.PacketIn) {
	var r report
	var ok bool
	if pipeline.IsAnswer(in.Userdata) {
		r.answer = new(pipeline.Answer)
		*r.answer, ok = pipeline.AnswerIn(in)
	} else {
		r.Report, ok = pipeline.Reported(in)
	}
	if !ok {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reported = true
	switch {
	case r.answer != nil && c.answers == mostWaiting:
		c.lostAnswers.Add(1)
		return
	case r.answer != nil:
		c.answers++
	case r.Copied && c.copies == mostWaiting:
		return // the meter has counted it
	case r.Copied:
		c.copies++
	case len(c.waiting)-c.copies-c.answers == mostWaiting:
		c.missed++
		return
	}
	if c.waiting = append(c.waiting, r); len(c.waiting) == 1 {
		c.q.Post(c.record)
	}
}

func (c *Connections) record() {
	c.mu.Lock()
	batch := c.waiting
	c.waiting, c.copies, c.answers = nil, 0, 0
	c.mu.Unlock()
	for i := range batch {
		if r := &batch[i]; r.answer != nil {
			c.loop().Answer(*r.answer)
		} else {
			c.loop().Record(&r.Report)
		}
	}
}

// Hold takes a denied packet that the loop may allow in a moment, on any goroutine. It calls send once.
func (c *Connections) Hold(in *openflow.PacketIn, send func([]openflow.Action)) {
	if c.held.Add(1) > mostWaiting {
		c.held.Add(-1)
		send(pipeline.Release(0))
		return
	}
	c.q.Post(func() {
		c.held.Add(-1)
		c.loop().Hold(in, send)
	})
}

// CountLosses reads the meters once a second until ctx ends, unless the node is not observed and nothing is reported.
// read calls its argument on the queue's goroutine.
func (c *Connections) CountLosses(ctx context.Context, read func(done func([]openflow.MeterCount, error))) {
	var reading, known bool // the queue's goroutine has them
	done := func(meters []openflow.MeterCount, err error) {
		if reading = false; err != nil {
			return // the switch is down, and the next reading shows the same losses
		}
		c.record()
		c.mu.Lock()
		missed := c.missed
		c.missed = 0
		c.mu.Unlock()
		c.loop().CountLosses(meters, missed)
		known = true
	}
	start := func() {
		c.mu.Lock()
		reported := c.reported
		c.reported = c.loop().Observed() // one more reading shows that the meter is gone
		c.mu.Unlock()
		if !reading && (!known || reported || c.loop().Observed()) {
			reading = true
			read(done)
		}
	}
	for c.q.Do(ctx, start) && pause(ctx, countEvery) {
	}
}

// pause returns false if ctx ends before the time has passed.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Log writes records as JSON lines until ctx ends: all of them, or those of connections that are not allowed. It reads
// the ring as any client does, so a slow writer delays nothing else. A line of type seen.Loss says what it has missed.
func (c *Connections) Log(ctx context.Context, w io.Writer, all bool) {
	// Without a handler, a closed standard output would stop the agent.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	writeLog(w, all, func(q seen.Query) (seen.Page, bool) {
		page := make(chan seen.Page, 1)
		if !pause(ctx, logEvery) || !c.q.Do(ctx, func() { page <- c.loop().Connections(q) }) {
			return seen.Page{}, false
		}
		return <-page, true
	})
}

// writeLog writes the pages that next returns, until it returns false.
func writeLog(w io.Writer, all bool, next func(seen.Query) (seen.Page, bool)) {
	var last seen.Page
	var lost uint64
	out := bufio.NewWriterSize(w, 64<<10)
	lines := json.NewEncoder(out)
	for {
		p, ok := next(seen.Query{}.Following(&last))
		if !ok {
			return
		}
		if !all {
			p.Lost = 0
		}
		if lost += p.LostSince(&last); lost > 0 {
			_ = lines.Encode(seen.Loss{Time: p.Now, Node: p.Node, Lost: lost}) // Flush returns the error
		}
		for i := range p.Records {
			if all || p.Records[i].Verdict != seen.Allowed {
				_ = lines.Encode(&p.Records[i])
				lost++
			}
		}
		if out.Flush() == nil {
			lost = 0
		} else { // an Encoder and a Writer keep their first error
			out.Reset(w)
			lines = json.NewEncoder(out)
		}
		last = p
	}
}

// serveConnections answers GET /connections, whose parameters are those of a seen.Query.
func (i *Inspector) serveConnections(w http.ResponseWriter, r *http.Request) {
	q, err := seen.ParseQuery(r.URL.RawQuery)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	page := make(chan seen.Page, 1)
	if err := i.ask(r.Context(), func() { page <- i.Connections.loop().Connections(q) }); err != nil {
		reply(w, nil, err)
		return
	}
	reply(w, <-page, nil)
}

func (c *Connections) sample(s *sample) {
	p := c.loop().Connections(seen.Query{Last: -1})
	s.gauge("connections_observed", "1 while allowed connections are recorded.", yes(p.Recording))
	s.counter("connection_records_total", "Records of new connections.", p.Next)
	const help = "Reports of new connections that did not reach the agent."
	s.counter("connection_reports_lost_total", help, p.Lost, "verdict", "allowed")
	s.counter("connection_reports_lost_total", help, p.LostDenied, "verdict", "denied")

	d := c.loop().DomainCounts()
	s.gauge("domain_addresses", "Addresses that Pods have received from trusted resolvers, and that have not expired.",
		d.Addresses)
	s.counter("domain_answers_total", "DNS answers that the agent has read.", d.Answers)
	s.counter("domain_answers_lost_total", "DNS answers that the agent has ignored because there were too many.",
		d.Lost+c.lostAnswers.Load())
	s.counter("domain_answers_unconfirmed_total",
		"DNS answers from a former endpoint, or over TCP with addresses that the resolver did not repeat.",
		d.Unconfirmed)
	s.counter("domain_evictions_total", "Allowed addresses that were forgotten early because a Pod has too many.",
		d.Evicted)
	s.counter("domain_held_packets_total", "Denied packets that have waited for a DNS answer or its flows.", d.Held)
}
