package observe

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"towtank/internal/plugin/seen"
)

const (
	// Hold is how long a record waits for that of the connection's other node.
	Hold = time.Second
	// maxClockSkew is how far the clocks of two nodes may differ, and how late a node's record may arrive.
	maxClockSkew = time.Minute
	// maxRemembered limits the records that are remembered for that long.
	maxRemembered = 200_000
)

// Merger makes one record of the two that the client's node and the server's node have for a connection.
type Merger struct {
	// queue is in the order of arrival. Its first records have been returned by Take.
	queue     []*halfRecord
	taken     int
	unmatched map[tuple][]*halfRecord
}

// tuple is a connection as it is between the nodes.
type tuple struct {
	protocol       string
	client, server netip.AddrPort
}

type halfRecord struct {
	seen.Record
	tuple   tuple
	arrived time.Time
	taken   bool
}

// Add takes a record that has just arrived.
func (m *Merger) Add(r seen.Record, now time.Time) {
	key := tuple{r.Protocol, cmp.Or(r.Masqueraded, netip.AddrPortFrom(r.Client.Address, r.ClientPort)),
		netip.AddrPortFrom(r.Server.Address, r.Port)}
	var other *halfRecord
	apart := maxClockSkew
	for _, h := range m.unmatched[key] {
		first, _ := inPathOrder(&h.Record, &r)
		if d := h.Time.Sub(r.Time).Abs(); h.Node != r.Node && first.Verdict.Delivered() && d < apart {
			other = h
			apart = d
		}
	}
	if other == nil {
		h := &halfRecord{Record: r, tuple: key, arrived: now}
		if m.unmatched == nil {
			m.unmatched = map[tuple][]*halfRecord{}
		}
		m.queue = append(m.queue, h)
		m.unmatched[key] = append(m.unmatched[key], h)
		return
	}
	m.removeUnmatched(other)
	switch both := mergeRecords(inPathOrder(&other.Record, &r)); {
	case !other.taken:
		other.Record = both
	case both.Verdict != other.Verdict: // the line that was printed is wrong
		m.queue = append(m.queue, &halfRecord{Record: both, arrived: now})
	}
}

func (m *Merger) removeUnmatched(h *halfRecord) {
	m.unmatched[h.tuple] = slices.DeleteFunc(m.unmatched[h.tuple], func(x *halfRecord) bool { return x == h })
	if len(m.unmatched[h.tuple]) == 0 {
		delete(m.unmatched, h.tuple)
	}
}

// Take returns the records that arrived no later than a time, sorted by their own times.
func (m *Merger) Take(until time.Time) (list []seen.Record) {
	for ; m.taken < len(m.queue) && !m.queue[m.taken].arrived.After(until); m.taken++ {
		m.queue[m.taken].taken = true
		list = append(list, m.queue[m.taken].Record)
	}
	for m.taken > 0 && (m.taken > maxRemembered || until.Sub(m.queue[0].arrived) > maxClockSkew) {
		m.removeUnmatched(m.queue[0])
		m.queue[0] = nil
		m.queue = m.queue[1:]
		m.taken = m.taken - 1
	}
	slices.SortStableFunc(list, func(a, b seen.Record) int { return a.Time.Compare(b.Time) })
	return list
}

// inPathOrder returns first the record of the node that the packet passed first.
func inPathOrder(a, b *seen.Record) (first, second *seen.Record) {
	begins := func(r *seen.Record) bool { return r.Client.Node == r.Node || r.Masqueraded.IsValid() }
	if (begins(b) && !begins(a)) || (begins(a) == begins(b) && a.Server.Node == a.Node) {
		return b, a
	}
	return a, b
}

// mergeRecords completes the record of the first node. The second node names the server, and may change the verdict.
func mergeRecords(first, second *seen.Record) seen.Record {
	r := *first
	if second.Server.Node != "" {
		r.Server = second.Server
	}
	if second.Verdict != seen.Allowed || (first.Verdict == seen.Allowed && second.Policy != "") {
		r.Verdict = second.Verdict
		r.Policy = second.Policy
		r.Direction = second.Direction
	}
	r.EgressIP = cmp.Or(second.EgressIP, first.EgressIP)
	return r
}
