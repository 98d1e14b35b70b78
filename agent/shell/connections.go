package shell

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"towtank/agent"
	"towtank/agent/internal/packetin"
	"towtank/datapath/openflow"
	"towtank/internal/agent/flowrecord"
)

// flowLogInterval is how often the flow log is written, and meterReadInterval is how often the meters are read.
const flowLogInterval, meterReadInterval = 250 * time.Millisecond, time.Second

// Connections passes the packets that the switch sends to the agent (packet-ins) to the loop. It also publishes the
// loop's connection records, in the flow log and at GET /connections.
type Connections struct {
	// Inbox receives the packets. Drops, if set, records the packets that policies deny.
	Inbox *agent.Inbox
	Drops *Drops

	q    *Queue
	loop func() *agent.Loop
}

// NewConnections returns a Connections that posts its events to q. loop returns the agent's loop, and is called only on
// the queue's goroutine.
func NewConnections(q *Queue, loop func() *agent.Loop) *Connections {
	c := &Connections{q: q, loop: loop}
	c.Inbox = &agent.Inbox{Post: q.Post, Handle: c.handle}
	return c
}

func (c *Connections) handle(ev any) {
	if denied, ok := ev.(packetin.Denied); ok && c.Drops != nil {
		c.Drops.record(denied.Drop, time.Now())
	}
	c.loop().Handle(ev)
}

// PacketIn handles a packet that carries a DNS answer or reports a connection. It may be called on any goroutine. Use
// Inbox.Take to handle every kind of packet.
func (c *Connections) PacketIn(in *openflow.PacketIn) { c.Inbox.Note(in) }

// Hold handles a denied packet that the loop may allow shortly. It calls send exactly once, and may be called on any
// goroutine.
func (c *Connections) Hold(in *openflow.PacketIn, send func([]openflow.Action)) {
	c.Inbox.Hold(in, send)
}

// CountLosses polls the switch's meters once a second until ctx ends, to count the packet-ins that they dropped. After
// the first successful reading, it skips a poll if the node's connections are not being observed and no packet has
// arrived. read must call done on the queue's goroutine.
func (c *Connections) CountLosses(ctx context.Context, read func(done func([]openflow.MeterCount, error))) {
	var reading, hasBaseline, observed bool // used only on the queue's goroutine
	done := func(meters []openflow.MeterCount, err error) {
		reading = false
		if err != nil {
			return // the switch is down, and the next reading shows the same losses
		}
		c.Inbox.CountLosses(meters)
		hasBaseline = true
	}
	start := func() {
		changed := c.Inbox.TakeReported() || observed // one more reading shows that the meter is gone
		observed = c.loop().Observed()
		needsReading := !hasBaseline || changed || observed
		if !reading && needsReading {
			reading = true
			read(done)
		}
	}
	for c.q.Do(ctx, start) && sleep(ctx, meterReadInterval) {
	}
}

// sleep waits for d and returns true. It returns false as soon as ctx ends.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Log writes connection records to w as JSON lines until ctx ends. If all is false, it omits allowed connections. It
// polls the loop's ring buffer like any other client, so a slow writer delays nothing else. A seen.Loss line reports
// how many records were missed.
func (c *Connections) Log(ctx context.Context, w io.Writer, all bool) {
	// Without a handler, a closed standard output would stop the agent.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	writeLog(w, all, func(q flowrecord.Query) (flowrecord.Page, bool) {
		page := make(chan flowrecord.Page, 1)
		if !sleep(ctx, flowLogInterval) || !c.q.Do(ctx, func() { page <- c.loop().Connections(q) }) {
			return flowrecord.Page{}, false
		}
		return <-page, true
	})
}

// writeLog writes the records of each page that next returns as JSON lines, until next returns false. Records that
// could not be written are reported in the next seen.Loss line.
func writeLog(w io.Writer, all bool, next func(flowrecord.Query) (flowrecord.Page, bool)) {
	var last flowrecord.Page
	var lost uint64
	out := bufio.NewWriterSize(w, 64<<10)
	lines := json.NewEncoder(out)
	for {
		p, ok := next(flowrecord.Query{}.Following(&last))
		if !ok {
			return
		}
		if !all {
			p.Lost = 0
		}
		lost += p.LostSince(&last)
		if lost > 0 {
			_ = lines.Encode(flowrecord.Loss{Time: p.Now, Node: p.Node, Lost: lost}) // Flush returns the error
		}
		for i := range p.Records {
			if all || p.Records[i].Verdict != flowrecord.Allowed {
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

// serveConnections handles GET /connections. The URL parameters are parsed as a seen.Query.
func (i *Inspector) serveConnections(w http.ResponseWriter, r *http.Request) {
	q, err := flowrecord.ParseQuery(r.URL.RawQuery)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	page := make(chan flowrecord.Page, 1)
	if err := i.runOnLoop(r.Context(), func() { page <- i.Connections.loop().Connections(q) }); err != nil {
		writeJSON(w, nil, err)
		return
	}
	writeJSON(w, <-page, nil)
}

// sample adds the metrics about connection records and DNS answers to s.
func (c *Connections) sample(s *sample) {
	p := c.loop().Connections(flowrecord.Query{Last: -1})
	s.gauge("connections_observed", "1 while allowed connections are recorded.", boolToInt(p.Recording))
	s.counter("connection_records_total", "Records of new connections.", p.Next)
	const help = "Reports of new connections that did not reach the agent."
	s.counter("connection_reports_lost_total", help, p.Lost, "verdict", "allowed")
	s.counter("connection_reports_lost_total", help, p.LostDenied, "verdict", "denied")

	d := c.loop().DomainCounts()
	s.gauge("domain_addresses", "Addresses that Pods have received from trusted resolvers, and that have not expired.",
		d.Addresses)
	s.counter("domain_answers_total", "DNS answers that the agent has read.", d.Answers)
	s.counter("domain_answers_lost_total", "DNS answers that the agent has ignored because there were too many.",
		d.Lost+c.Inbox.LostAnswers())
	s.counter("domain_answers_unconfirmed_total",
		"DNS answers from a former endpoint, or over TCP with addresses that the resolver did not repeat.",
		d.Unconfirmed)
	s.counter("domain_evictions_total", "Allowed addresses that were forgotten early because a Pod has too many.",
		d.Evicted)
	s.counter("domain_held_packets_total", "Denied packets that have waited for a DNS answer or its flows.", d.Held)
}
