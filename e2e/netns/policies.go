//go:build linux

package netns

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/internal/sim/netpol"
	"towtank/scenarios"
	"towtank/sim/kube"
)

// policies returns the network policies in the API server, or nil if the scenario does not enforce policies. The result
// matches the nodes only while the cluster is stable.
func (c *cluster) policies() (s *netpol.State) {
	if c.opts.NetworkPolicy == config.PolicyEnforce {
		c.api.Do(func(k *kube.Cluster) { s = netpol.Read(k).WithNames(c.names) })
	}
	return s
}

// wayOf describes flow f for the evaluation of policies, without the backend that it reaches. entry is the node that
// load-balances the flow, or nil.
func (c *cluster) wayOf(f scenarios.Flow, from *source, entry *machine) netpol.Path {
	w := netpol.Path{Client: netpol.End{Addr: from.addr(f.To.Is6()), Pod: from.pod},
		Dialled: netip.AddrPortFrom(f.To, f.Port), Proto: netpol.Protocol(f.Proto), KeepsClientIP: true}
	if from.m != nil {
		w.ClientNode = from.m.name
	}
	if entry != nil {
		w.Entry = entry.name
	}
	return w
}
