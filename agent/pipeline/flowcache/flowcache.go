// Package flowcache lets the agents of one simulated cluster share the flows and groups of Service endpoints. These
// are immutable and mostly the same on every node, and they would be a third of the memory of a large cluster.
package flowcache

import (
	"net/netip"

	"towtank/datapath/openflow"
)

// Key identifies a cached Endpoint. It holds all inputs that determine the OpenFlow flow and the bucket actions for a
// Service endpoint.
type Key struct {
	Cookie           uint64
	Group            uint32
	Proto, NextTable uint8
	Backend          netip.AddrPort
}

// Endpoint holds the OpenFlow objects for one Service endpoint: its DNAT flow, and the actions of its bucket in the
// OpenFlow group that balances the Service's load.
type Endpoint struct {
	Flow    *openflow.Flow
	Actions []openflow.Action
}

// These constants bound the cache's memory in a long simulation. A full cache is emptied.
const (
	maxEntries    = 1 << 16
	maxGroupBytes = 32 << 20
)

// Cache lets simulated agents share one copy of the OpenFlow flows and groups for Service endpoints. It is not safe for
// concurrent use. The zero value is ready to use, and a nil Cache stores nothing.
type Cache struct {
	entries    map[Key]Endpoint
	groups     map[string]*openflow.Group // keyed by canonical text
	groupBytes int
}

// Group interns g: it returns an equal group from the cache if there is one, and otherwise stores and returns g.
func (c *Cache) Group(g *openflow.Group) *openflow.Group {
	if c == nil {
		return g
	}
	if first := c.groups[g.String()]; first != nil {
		return first
	}
	if c.groups == nil || c.groupBytes > maxGroupBytes {
		c.groups = map[string]*openflow.Group{}
		c.groupBytes = 0
	}
	c.groups[g.String()] = g
	c.groupBytes += len(g.String())
	return g
}

// Get returns the cached Endpoint for k, or the zero value if there is none.
func (c *Cache) Get(k Key) Endpoint {
	if c == nil {
		return Endpoint{}
	}
	return c.entries[k]
}

// Put stores e under k. If the cache is full, it first drops all endpoints.
func (c *Cache) Put(k Key, e Endpoint) {
	if c == nil {
		return
	}
	if c.entries == nil || len(c.entries) == maxEntries {
		c.entries = map[Key]Endpoint{}
	}
	c.entries[k] = e
}
