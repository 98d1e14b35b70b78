//go:build linux

package netns

import (
	"net/netip"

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

// names is netpol.State.Names. On real nodes, any answer that a client has asked for may count, and none has to.
func (c *cluster) names(client, server netip.Addr) netpol.Names {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.answers.Maybe(client, server)
}
