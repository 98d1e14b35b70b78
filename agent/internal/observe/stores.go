package observe

import (
	"net/netip"
	"slices"
	"time"

	"towtank/internal/plugin/seen"
)

// Limits of what is kept. The stores grow on demand, to about 20 MB together.
const (
	maxRecords = 8192
	// The counts and the memory have two generations of these sizes.
	maxDelivered  = 8192
	maxDenied     = 1024
	maxRemembered = 8192
)

// rememberFor is longer than the 64 s between the last two SYNs that Linux sends, and than the 120 s for which
// conntrack knows a stream of UDP.
const rememberFor = 3 * time.Minute

// ring has the latest records.
type ring struct {
	records []seen.Record
	total   uint64
}

func (r *ring) add(x seen.Record) {
	if len(r.records) < maxRecords {
		r.records = append(r.records, x)
	} else {
		r.records[r.total%maxRecords] = x
	}
	r.total++
}

// after returns all records but the first n as far as they are still there, and how many are not.
func (r *ring) after(n uint64) (list []seen.Record, overwritten uint64) {
	first := max(n, r.total-uint64(len(r.records)))
	for i := first; i < r.total; i++ {
		list = append(list, r.records[i%maxRecords])
	}
	return list, first - n
}

// edgeCounts counts connections by edge. When the recent generation is full, it becomes the older one, and the edges that
// had no connection during its time are forgotten. So there is always room for a new edge.
type edgeCounts struct {
	capacity      int
	recent, older generation
	forgotten     uint64 // connections
}

// generation has counts in the order in which their edges were added. A count of 0 has moved to the next generation.
type generation struct {
	list  []seen.Count
	index map[seen.Edge]int
}

func (c *edgeCounts) add(x *seen.Record) {
	edge := x.Counted()
	i, known := c.recent.index[edge]
	if !known {
		count := seen.Count{Edge: edge, Node: x.Node}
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
			c.recent.index = map[seen.Edge]int{}
		}
		i = len(c.recent.list)
		c.recent.index[edge], c.recent.list = i, append(c.recent.list, count)
	}
	c.recent.list[i].Add(1, x.Time, x.Time)
}

func (c *edgeCounts) all() []seen.Count {
	moved := func(n seen.Count) bool { return n.Count == 0 }
	return slices.DeleteFunc(slices.Concat(c.older.list, c.recent.list), moved)
}

// connectionKey tells a connection from others with the same addresses and ports.
type connectionKey struct {
	proto    uint8
	from, to netip.AddrPort
	sequence uint32
	pod      string // the client, if it is a Pod of this node
	verdict  seen.Verdict
}

// recentConnections has when recent connections were last reported.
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
