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
	"towtank/agent/observe/flowrecord"
	"towtank/agent/packetin"
	"towtank/datapath/openflow"
)

// flowLogInterval is how often new connection records are written to the flow log. meterReadInterval is how often the
// switch's OpenFlow meters are read.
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

// NewConnections returns a Connections that posts its events to the queue q. The function loop returns the agent's
// loop, and is called only on the queue's goroutine.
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

// CountLosses polls the switch's OpenFlow meters once a second until ctx ends, to count the packet-ins that the meters
// have dropped. The function readMeters fetches the meters' counters, and must call done on the queue's goroutine.
//
// After the first successful reading, a poll is skipped if allowed connections are not being recorded and no packet-in
// has produced an event since the last poll.
func (c *Connections) CountLosses(ctx context.Context, readMeters func(done func([]openflow.MeterCount, error))) {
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
			readMeters(done)
		}
	}
	for c.q.Do(ctx, start) && sleep(ctx, meterReadInterval) {
	}
}

// sleep waits for the given duration and returns true. It returns false as soon as ctx ends.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Log writes the agent's records of network connections to w as JSON lines, until ctx ends. Allowed connections are
// written only if includeAllowed is true. Log polls the loop's ring buffer of records, so a slow writer does not delay
// the agent. If records were missed, a line with a flowrecord.Loss reports how many.
func (c *Connections) Log(ctx context.Context, w io.Writer, includeAllowed bool) {
	// Without a handler, a closed standard output would stop the agent.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	writeLog(w, includeAllowed, func(q flowrecord.Query) (flowrecord.Page, bool) {
		page := make(chan flowrecord.Page, 1)
		if !sleep(ctx, flowLogInterval) || !c.q.Do(ctx, func() { page <- c.loop().Connections(q) }) {
			return flowrecord.Page{}, false
		}
		return <-page, true
	})
}

// writeLog writes records of network connections to w as JSON lines. It calls nextPage for more records until that
// function returns false. Allowed connections are written only if includeAllowed is true. Records that could not be
// written are counted in a later line with a flowrecord.Loss.
func writeLog(w io.Writer, includeAllowed bool, nextPage func(flowrecord.Query) (flowrecord.Page, bool)) {
	var last flowrecord.Page
	var lost uint64
	out := bufio.NewWriterSize(w, 64<<10)
	lines := json.NewEncoder(out)
	for {
		p, ok := nextPage(flowrecord.Query{}.Following(&last))
		if !ok {
			return
		}
		if !includeAllowed {
			p.Lost = 0
		}
		lost += p.LostSince(&last)
		if lost > 0 {
			_ = lines.Encode(flowrecord.Loss{Time: p.Now, Node: p.Node, Lost: lost}) // Flush returns the error
		}
		for i := range p.Records {
			if includeAllowed || p.Records[i].Verdict != flowrecord.Allowed {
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

// serveConnections handles GET /connections, which returns the agent's records of network connections. The URL
// parameters are parsed as a flowrecord.Query.
func (i *Inspector) serveConnections(w http.ResponseWriter, r *http.Request) {
	q, err := flowrecord.ParseQuery(r.URL.RawQuery)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	page, err := queryLoop(r.Context(), i, func() flowrecord.Page { return i.Connections.loop().Connections(q) })
	writeJSON(w, page, err)
}

// sample adds the metrics about connection records and DNS answers to the scrape s.
func (c *Connections) sample(s *sample) {
	p := c.loop().Connections(flowrecord.Query{Last: -1})
	s.gauge("connections_observed", "1 while the agent records allowed connections.", boolToInt(p.Recording))
	s.counter("connection_records_total", "Number of connection records that the agent has created.", p.Next)
	const help = "Number of reports of new connections that did not reach the agent, by verdict."
	s.counter("connection_reports_lost_total", help, p.Lost, "verdict", "allowed")
	s.counter("connection_reports_lost_total", help, p.LostDenied, "verdict", "denied")

	d := c.loop().DomainCounts()
	s.gauge("domain_addresses", "Number of unexpired addresses that Pods have received from trusted DNS resolvers.",
		d.Addresses)
	s.counter("domain_answers_total", "Number of DNS answers that the agent has read.", d.Answers)
	s.counter("domain_answers_lost_total", "Number of DNS answers that the agent has ignored because too many arrived.",
		d.Lost+c.Inbox.LostAnswers())
	s.counter("domain_answers_unconfirmed_total",
		"Number of DNS answers that the agent could not confirm: from a former endpoint of the resolver, or over "+
			"TCP with addresses that the resolver did not repeat.", d.Unconfirmed)
	s.counter("domain_evictions_total",
		"Number of allowed addresses that were evicted before their TTL, because a Pod had too many.", d.Evicted)
	s.counter("domain_held_packets_total",
		"Number of denied packets that were held while the agent processed a DNS answer.", d.Held)
}
