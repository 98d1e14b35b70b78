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
	// skew is how far the clocks of two nodes may differ, and how late a node's record may arrive.
	skew = time.Minute
	// mostOpen limits the records that are remembered for that long.
	mostOpen = 200_000
)

// Merger makes one record of the two that the client's node and the server's node have for a connection.
type Merger struct {
	// queue is in the order of arrival. Its first records have been returned by Take.
	queue []*half
	taken int
	open  map[tuple][]*half
}

// tuple is a connection as it is between the nodes.
type tuple struct {
	protocol       string
	client, server netip.AddrPort
}

type half struct {
	seen.Record
	key     tuple
	arrived time.Time
	taken   bool
}

// Add takes a record that has just arrived.
func (m *Merger) Add(r seen.Record, now time.Time) {
	key := tuple{r.Protocol, cmp.Or(r.Masqueraded, netip.AddrPortFrom(r.Client.Address, r.ClientPort)),
		netip.AddrPortFrom(r.Server.Address, r.Port)}
	var other *half
	apart := skew
	for _, h := range m.open[key] {
		first, _ := inOrder(&h.Record, &r)
		if d := h.Time.Sub(r.Time).Abs(); h.Node != r.Node && first.Verdict.Delivered() && d < apart {
			other = h
			apart = d
		}
	}
	if other == nil {
		h := &half{Record: r, key: key, arrived: now}
		if m.open == nil {
			m.open = map[tuple][]*half{}
		}
		m.queue = append(m.queue, h)
		m.open[key] = append(m.open[key], h)
		return
	}
	m.close(other)
	switch both := merged(inOrder(&other.Record, &r)); {
	case !other.taken:
		other.Record = both
	case both.Verdict != other.Verdict: // the line that was printed is wrong
		m.queue = append(m.queue, &half{Record: both, arrived: now})
	}
}

func (m *Merger) close(h *half) {
	m.open[h.key] = slices.DeleteFunc(m.open[h.key], func(x *half) bool { return x == h })
	if len(m.open[h.key]) == 0 {
		delete(m.open, h.key)
	}
}

// Take returns the records that arrived no later than a time, sorted by their own times.
func (m *Merger) Take(until time.Time) (list []seen.Record) {
	for ; m.taken < len(m.queue) && !m.queue[m.taken].arrived.After(until); m.taken++ {
		m.queue[m.taken].taken = true
		list = append(list, m.queue[m.taken].Record)
	}
	for m.taken > 0 && (m.taken > mostOpen || until.Sub(m.queue[0].arrived) > skew) {
		m.close(m.queue[0])
		m.queue[0] = nil
		m.queue = m.queue[1:]
		m.taken = m.taken - 1
	}
	slices.SortStableFunc(list, func(a, b seen.Record) int { return a.Time.Compare(b.Time) })
	return list
}

// inOrder returns first the record of the node that the packet passed first.
func inOrder(a, b *seen.Record) (first, second *seen.Record) {
	begins := func(r *seen.Record) bool { return r.Client.Node == r.Node || r.Masqueraded.IsValid() }
	if (begins(b) && !begins(a)) || (begins(a) == begins(b) && a.Server.Node == a.Node) {
		return b, a
	}
	return a, b
}

// merged completes the record of the first node. The second node names the server, and may change the verdict.
func merged(first, second *seen.Record) seen.Record {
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
