package seen

import (
	"fmt"
	"net/url"
	"strconv"
	"time"
)

// Lease is how long a node records allowed connections after a Query with Watch.
const Lease = time.Minute

// Query asks an agent what it has recorded.
type Query struct {
	// Started and After are Started and Next of the previous Page. If the agent has restarted since, After is ignored.
	Started time.Time
	After   uint64
	// Last limits the answer to the newest records. 0 stands for all, and a negative number for none.
	Last int
	// Watch has the node record allowed connections for the next Lease.
	Watch bool
	// Counts asks for the counts.
	Counts bool
}

// Page is an agent's answer to a Query: GET /connections.
type Page struct {
	Node string `json:"node"`
	// Started is when the agent started, and Now when it answered.
	Started time.Time `json:"started"`
	Now     time.Time `json:"now"`
	// Records are the oldest first. Next is how many records the agent has made in all.
	Records []Record `json:"records,omitempty"`
	Next    uint64   `json:"next"`
	// Overwritten is how many of the requested records the agent does not have any more. They are still counted.
	Overwritten uint64 `json:"overwritten,omitempty"`
	// Recording reports whether allowed connections are recorded now. They were for Seconds in all, first at Since.
	Recording bool      `json:"recording"`
	Seconds   float64   `json:"seconds"`
	Since     time.Time `json:"since,omitzero"`
	// Lost is how many allowed connections were not reported to the agent since it started, and LostDenied how many
	// denied or refused packets were not.
	Lost       uint64 `json:"lost,omitempty"`
	LostDenied uint64 `json:"lostDenied,omitempty"`
	// Counts are there if the Query asks for them. Forgotten is how many allowed connections were removed from them, to
	// make room for other edges.
	Counts    []Count `json:"counts,omitempty"`
	Forgotten uint64  `json:"forgotten,omitempty"`
}

// Following returns the query for the records after those of a page.
func (q Query) Following(p *Page) Query {
	q.Started = p.Started
	q.After = p.Next
	q.Last = 0
	return q
}

// LostSince returns how many records are missing between an earlier page of the same node and this one.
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
