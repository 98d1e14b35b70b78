//go:build linux

package netns

import (
	"net/netip"
	"path/filepath"
	"slices"

	"towtank/e2e/peer"
	"towtank/internal/netpol"
	"towtank/scenarios"
	"towtank/sim"
	"towtank/sim/dns"
)

// Ask has the server of a flow send a reply of DNS.
func (c *cluster) Ask(f scenarios.Flow, x dns.Exchange) (sim.Result, error) {
	k, err := c.dialFor(f, aborted, &peer.Reply{Pieces: x.Reply, Cached: x.Cached})
	if err != nil {
		return sim.Result{}, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, a := range x.Addresses {
		c.answers.Add(k.from.addr(a.Is6()), a.Addr, x.Name)
	}
	return k.last, nil
}

// Publish writes the file from which all servers answer the queries of agents.
func (c *cluster) Publish(z dns.Zone) error {
	if !c.opts.ResolveNames {
		return nil
	}
	c.mu.Lock()
	for name, known := range z {
		for _, a := range known.Addresses {
			c.answers.Add(anyClient, a.Addr, name)
		}
	}
	c.mu.Unlock()
	return peer.WriteZone(c.zoneFile(), z)
}

func (c *cluster) zoneFile() string { return filepath.Join(c.dir, "zone") }

// anyClient has the answers that an agent may have looked up for any Pod.
var anyClient netip.Addr

// names is netpol.State.Names. On real nodes, any answer that a client has asked for may count, and none has to.
func (c *cluster) names(client, server netip.Addr) netpol.Names {
	c.mu.Lock()
	defer c.mu.Unlock()
	return netpol.Names{
		Maybe: slices.Concat(c.answers.Maybe(client, server).Maybe, c.answers.Maybe(anyClient, server).Maybe)}
}
