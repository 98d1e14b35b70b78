//go:build linux

package netns

import (
	"net/netip"
	"path/filepath"
	"slices"

	"towtank/internal/peer"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/netpol"
)

// Ask simulates a DNS lookup. It sends the request that f describes, and makes the server respond with the DNS reply in
// x. It also records the addresses in that reply, for the checks of network policies with domain names.
func (c *cluster) Ask(f runner.Flow, x dns.Exchange) (sim.Result, error) {
	c.awaitNotedChanges()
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

// Publish writes DNS zone z to a file that the test's servers share. The servers use this file to answer the DNS
// queries that the agents themselves send. Publish does nothing unless the scenario option resolveNames is set.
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

// anyClient is the zero address. The table cluster.answers stores DNS answers by client address. Answers that an agent
// may have looked up itself are stored under anyClient, and apply to every Pod.
var anyClient netip.Addr

// names returns the domain names that may have resolved to the server's address in the client's DNS lookups, or in an
// agent's own lookups. The checks of network policies use it to evaluate rules with domain names. The timing on real
// nodes is unknown, so all names are returned as possible (in the field Maybe), and none as certain.
func (c *cluster) names(client, server netip.Addr) netpol.Names {
	c.mu.Lock()
	defer c.mu.Unlock()
	return netpol.Names{
		Maybe: slices.Concat(c.answers.Maybe(client, server).Maybe, c.answers.Maybe(anyClient, server).Maybe)}
}
