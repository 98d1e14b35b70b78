// Package flowcache lets the agents of one simulated cluster share the flows and groups of Service endpoints. These
// are immutable and mostly the same on every node, and they would be a third of the memory of a large cluster.
package flowcache

import (
	"net/netip"

	"towtank/datapath/openflow"
)

// Key is everything that the flow and the bucket of an endpoint depend on.
type Key struct {
	Cookie           uint64
	Group            uint32
	Proto, NextTable uint8
	Backend          netip.AddrPort
}

// Endpoint is the flow that translates to an endpoint, and the actions of its bucket.
type Endpoint struct {
	Flow    *openflow.Flow
	Actions []openflow.Action
}

// These limit the cache of a cluster that lives long. A full cache starts again.
const (
	maxEntries    = 1 << 16
	maxGroupBytes = 32 << 20
)

// Cache is for one goroutine. The zero value is ready, and a nil Cache keeps nothing.
type Cache struct {
	entries    map[Key]Endpoint
	groups     map[string]*openflow.Group // by their texts
	groupBytes int
}

// Group returns the first group that was equal to g.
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

// Get returns the zero value if the cache does not have the endpoint.
func (c *Cache) Get(k Key) Endpoint {
	if c == nil {
		return Endpoint{}
	}
	return c.entries[k]
}

// Put adds an endpoint.
func (c *Cache) Put(k Key, e Endpoint) {
	if c == nil {
		return
	}
	if c.entries == nil || len(c.entries) == maxEntries {
		c.entries = map[Key]Endpoint{}
	}
	c.entries[k] = e
}
