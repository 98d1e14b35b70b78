//go:build linux

package netns

import (
	"net/netip"
	"path/filepath"
	"slices"

	"towtank/e2e/peer"
	"towtank/internal/sim/netpol"
	"towtank/scenarios"
	"towtank/sim"
	"towtank/sim/dns"
)

// Ask sends a request on flow f, to which the server responds with the DNS reply in x. It records the reply's addresses
// for the checks of policies with domain names.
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

// Publish writes zone z to the file from which all servers answer the agents' own DNS queries. It does nothing unless
// the option resolveNames is set.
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

// anyClient is the client key in cluster.answers for DNS answers that an agent may have looked up for any Pod.
var anyClient netip.Addr

// names implements netpol.State.Names: it returns the domain names that may have resolved to server for client. Real
// timing is unknown, so every name is only possible (Maybe), and none is certain.
func (c *cluster) names(client, server netip.Addr) netpol.Names {
	c.mu.Lock()
	defer c.mu.Unlock()
	return netpol.Names{
		Maybe: slices.Concat(c.answers.Maybe(client, server).Maybe, c.answers.Maybe(anyClient, server).Maybe)}
}
