package observe

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/observe/flowrecord"
)

// These constants limit the in-memory stores of connection records and counts. The stores grow on demand, to about 20
// MB together.
const (
	maxRecords = 8192
	// edgeCounts and recentConnections each keep two generations of these sizes.
	maxDelivered  = 8192
	maxDenied     = 1024
	maxRemembered = 8192
)

// rememberFor is how long a connection is remembered to suppress duplicate records. It is longer than the 64 s between
// the last two SYNs that Linux sends, and than conntrack's timeout of 120 s for a UDP stream.
const rememberFor = 3 * time.Minute

// ring is a ring buffer of the latest maxRecords records.
type ring struct {
	records []flowrecord.Record
	total   uint64
}

func (r *ring) add(x flowrecord.Record) {
	if len(r.records) < maxRecords {
		r.records = append(r.records, x)
	} else {
		r.records[r.total%maxRecords] = x
	}
	r.total++
}

// after skips the first n records that were ever added, and returns the later records that are still in the buffer.
// lostCount is the number of later records that the buffer has already overwritten.
func (r *ring) after(n uint64) (list []flowrecord.Record, lostCount uint64) {
	first := max(n, r.total-uint64(len(r.records)))
	for i := first; i < r.total; i++ {
		list = append(list, r.records[i%maxRecords])
	}
	return list, first - n
}

// edgeCounts counts connections in bounded memory, with one counter for each flowrecord.Edge (roughly, a client, a
// server and a port). The counters are kept in two generations. When the recent generation is full, the older
// generation is discarded and the recent generation takes its place. The edges that had no connection during the recent
// generation are thus forgotten, so there is always room for a new edge.
type edgeCounts struct {
	capacity      int
	recent, older generation
	forgotten     uint64 // connections counted on edges that were dropped
}

// generation is one of the two sets of connection counters in edgeCounts. The counters are in the order in which they
// were added. A counter with the value 0 has been moved to the newer generation.
type generation struct {
	list  []flowrecord.Count
	index map[flowrecord.Edge]int
}

func (c *edgeCounts) add(x *flowrecord.Record) {
	edge := x.Counted()
	i, known := c.recent.index[edge]
	if !known {
		count := flowrecord.Count{Edge: edge, Node: x.Node}
		if j, was := c.older.index[edge]; was {
			count = c.older.list[j]
			c.older.list[j].Count = 0
		}
		if len(c.recent.list) == c.capacity {
			for j := range c.older.list {
				c.forgotten += c.older.list[j].Count
			}
			c.older = c.recent
			c.recent = generation{}
		}
		if c.recent.index == nil {
			c.recent.index = map[flowrecord.Edge]int{}
		}
		i = len(c.recent.list)
		c.recent.index[edge] = i
		c.recent.list = append(c.recent.list, count)
	}
	c.recent.list[i].Add(1, x.Time, x.Time)
}

func (c *edgeCounts) all() []flowrecord.Count {
	moved := func(n flowrecord.Count) bool { return n.Count == 0 }
	return slices.DeleteFunc(slices.Concat(c.older.list, c.recent.list), moved)
}

// connectionKey identifies a connection. The fields sequence, pod and verdict distinguish connections that reuse the
// same addresses and ports.
type connectionKey struct {
	proto    uint8
	from, to netip.AddrPort
	sequence uint32
	pod      string // the client, if it is a Pod of this node
	verdict  flowrecord.Verdict
}

// recentConnections maps recent connections to the time at which the switch last reported them. It consists of two
// maps, to bound its size. When the newer map is full, the older map is discarded and a new one is started.
type recentConnections struct{ recent, older map[connectionKey]time.Time }

func (m *recentConnections) has(c connectionKey, now time.Time) bool {
	at, known := m.recent[c]
	if !known {
		at, known = m.older[c]
	}
	return known && now.Sub(at) < rememberFor
}

func (m *recentConnections) add(c connectionKey, now time.Time) {
	if m.recent == nil || len(m.recent) == maxRemembered {
		m.older = m.recent
		m.recent = map[connectionKey]time.Time{}
	}
	m.recent[c] = now
}
