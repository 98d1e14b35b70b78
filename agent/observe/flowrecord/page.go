package flowrecord

import (
	"fmt"
	"net/url"
	"strconv"
	"time"
)

// Lease is how long a node keeps recording allowed connections after it receives a Query that has Watch set.
const Lease = time.Minute

// Query is a request for the connections that an agent has recorded.
type Query struct {
	// Started and After are the fields Started and Next of the previous Page. If the agent has restarted since, After
	// is ignored.
	Started time.Time
	After   uint64
	// Last limits the response to this many of the newest records. 0 means all, and a negative number means none.
	Last int
	// Watch makes the node record allowed connections for the duration of Lease.
	Watch bool
	// Counts requests Page.Counts.
	Counts bool
}

// Page is an agent's response to a Query: a batch of connection records, and optionally the connection counts. The
// agent serves it at GET /connections.
type Page struct {
	Node string `json:"node"`
	// Started is when the agent started, and Now when it answered.
	Started time.Time `json:"started"`
	Now     time.Time `json:"now"`
	// Records is sorted oldest first. Next is the total number of records that the agent has created.
	Records []Record `json:"records,omitempty"`
	Next    uint64   `json:"next"`
	// Overwritten is how many of the requested records the agent no longer has. They are still included in the counts.
	Overwritten uint64 `json:"overwritten,omitempty"`
	// Recording is set while allowed connections are recorded. Seconds is the total recording time, and Since is when
	// recording first started.
	Recording bool      `json:"recording"`
	Seconds   float64   `json:"seconds"`
	Since     time.Time `json:"since,omitzero"`
	// Lost is how many allowed connections were not reported to the agent since it started. LostDenied is the same for
	// denied or refused packets.
	Lost       uint64 `json:"lost,omitempty"`
	LostDenied uint64 `json:"lostDenied,omitempty"`
	// Counts is filled only if the Query requests it. Forgotten is how many allowed connections were evicted from the
	// counts to make room for other edges.
	Counts    []Count `json:"counts,omitempty"`
	Forgotten uint64  `json:"forgotten,omitempty"`
}

// Following returns a copy of the query that continues after the page p, so that it requests only newer records.
func (q Query) Following(p *Page) Query {
	q.Started = p.Started
	q.After = p.Next
	q.Last = 0
	return q
}

// LostSince returns how many connection records a node has lost between an earlier page and the page p. Both pages must
// come from the same node.
func (p *Page) LostSince(earlier *Page) uint64 {
	lost := p.Overwritten + p.Lost + p.LostDenied
	if earlier.Started.Equal(p.Started) {
		lost -= earlier.Lost + earlier.LostDenied
	}
	return lost
}

// Encode returns the query as the parameters of a URL.
func (q Query) Encode() string {
	v := url.Values{"after": {fmt.Sprint(q.After)}, "last": {fmt.Sprint(q.Last)}, "watch": {fmt.Sprint(q.Watch)},
		"counts": {fmt.Sprint(q.Counts)}}
	if !q.Started.IsZero() {
		v.Set("started", q.Started.UTC().Format(time.RFC3339Nano))
	}
	return v.Encode()
}

// ParseQuery is the inverse of Encode. Each parameter may be left out.
func ParseQuery(text string) (q Query, err error) {
	v, err := url.ParseQuery(text)
	read := func(name string, parse func(string) error) {
		if err == nil && v.Has(name) {
			if err = parse(v.Get(name)); err != nil {
				err = fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	read("started", func(s string) error { return q.Started.UnmarshalText([]byte(s)) })
	read("after", func(s string) (err error) { q.After, err = strconv.ParseUint(s, 10, 64); return err })
	read("last", func(s string) (err error) { q.Last, err = strconv.Atoi(s); return err })
	read("watch", func(s string) (err error) { q.Watch, err = strconv.ParseBool(s); return err })
	read("counts", func(s string) (err error) { q.Counts, err = strconv.ParseBool(s); return err })
	return q, err
}
