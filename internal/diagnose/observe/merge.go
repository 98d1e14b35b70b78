package observe

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/observe/flowrecord"
)

const (
	// MergeDelay is how long a caller should leave a record in the Merger, so that the record from the connection's
	// other node can arrive.
	MergeDelay = time.Second
	// maxClockSkew is the largest difference between the timestamps of two records that are merged. It is also how long
	// a record is remembered in case the other node's record arrives late.
	maxClockSkew = time.Minute
	// maxRemembered limits the number of records that are remembered after Take has returned them.
	maxRemembered = 200_000
)

// Merger combines the two records of a connection, one from the client's node and one from the server's node, into a
// single record.
type Merger struct {
	// queue holds the records in order of arrival. Take has already returned the first taken of them.
	queue     []*halfRecord
	taken     int
	unmatched map[tuple][]*halfRecord
}

// tuple is the 5-tuple of a connection as seen between the nodes, that is, after any masquerading.
type tuple struct {
	protocol       string
	client, server netip.AddrPort
}

// halfRecord is one node's record of a connection, which may still be merged with the record from the other node.
type halfRecord struct {
	flowrecord.Record
	tuple   tuple
	arrived time.Time
	taken   bool
}

// Add queues the connection record r for Take. The parameter arrivalTime is when the caller received r.
//
// If another node's record of the same connection was added earlier, Add merges r into that earlier record instead. If
// Take has already returned the earlier record, the merged record is queued only if its verdict differs.
func (m *Merger) Add(r flowrecord.Record, arrivalTime time.Time) {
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
		h := &halfRecord{Record: r, tuple: key, arrived: arrivalTime}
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
	case both.Verdict != other.Verdict: // correct the record that Take has returned
		m.queue = append(m.queue, &halfRecord{Record: both, arrived: arrivalTime})
	}
}

func (m *Merger) removeUnmatched(h *halfRecord) {
	m.unmatched[h.tuple] = slices.DeleteFunc(m.unmatched[h.tuple], func(x *halfRecord) bool { return x == h })
	if len(m.unmatched[h.tuple]) == 0 {
		delete(m.unmatched, h.tuple)
	}
}

// Take returns the queued connection records that arrived at or before the time until, sorted by their timestamps. Each
// record is returned only once.
//
// The Merger remembers a returned record in case the other node's record of the same connection arrives late. Take
// forgets such records once they are older than maxClockSkew, or exceed maxRemembered in number.
func (m *Merger) Take(until time.Time) (list []flowrecord.Record) {
	for ; m.taken < len(m.queue) && !m.queue[m.taken].arrived.After(until); m.taken++ {
		m.queue[m.taken].taken = true
		list = append(list, m.queue[m.taken].Record)
	}
	for m.taken > 0 && (m.taken > maxRemembered || until.Sub(m.queue[0].arrived) > maxClockSkew) {
		m.removeUnmatched(m.queue[0])
		m.queue[0] = nil
		m.queue = m.queue[1:]
		m.taken--
	}
	slices.SortStableFunc(list, func(a, b flowrecord.Record) int { return a.Time.Compare(b.Time) })
	return list
}

// inPathOrder returns the records a and b, which two nodes made of one connection, in the order in which the connection
// passes these nodes on its way from the client to the server.
func inPathOrder(a, b *flowrecord.Record) (first, second *flowrecord.Record) {
	begins := func(r *flowrecord.Record) bool { return r.Client.Node == r.Node || r.Masqueraded.IsValid() }
	if (begins(b) && !begins(a)) || (begins(a) == begins(b) && a.Server.Node == a.Node) {
		return b, a
	}
	return a, b
}

// mergeRecords combines two nodes' records of one connection. The record first must come from the node nearer the
// client, and the record second from the node nearer the server.
//
// The result is a copy of the record first, with second.Server if that names a node, and with second.EgressIP if that
// is set. The verdict, policy and direction come from the record second in two cases: second.Verdict is not Allowed, or
// both verdicts are Allowed and second.Policy is set.
func mergeRecords(first, second *flowrecord.Record) flowrecord.Record {
	r := *first
	if second.Server.Node != "" {
		r.Server = second.Server
	}
	if second.Verdict != flowrecord.Allowed || (first.Verdict == flowrecord.Allowed && second.Policy != "") {
		r.Verdict = second.Verdict
		r.Policy = second.Policy
		r.Direction = second.Direction
	}
	r.EgressIP = cmp.Or(second.EgressIP, first.EgressIP)
	return r
}
