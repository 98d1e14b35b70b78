//go:build linux

package netns

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// policies returns the network policies in the API server, or nil if the scenario does not enforce policies. The nodes
// are only known to enforce exactly these policies while the cluster is stable (see isStable).
func (c *cluster) policies() (s *netpol.State) {
	if c.opts.NetworkPolicy == config.PolicyEnforce {
		c.api.Do(func(k *kube.Cluster) { s = netpol.Read(k).WithNames(c.names) })
	}
	return s
}

// wayOf describes the connection f from the given client in the form that network policy evaluation needs. The result
// does not include the backend that the connection reaches. entryNode is the node that load-balances the connection, or
// nil if there is none.
func (c *cluster) wayOf(f runner.Flow, from *source, entryNode *machine) netpol.Path {
	w := netpol.Path{Client: netpol.End{Addr: from.addr(f.To.Is6()), Pod: from.pod},
		Dialled: netip.AddrPortFrom(f.To, f.Port), Proto: netpol.Protocol(f.Proto), KeepsClientIP: true}
	if from.m != nil {
		w.ClientNode = from.m.name
		w.NoSNAT = from.m.hasNoSNAT()
	}
	if entryNode != nil {
		w.Entry = entryNode.name
	}
	return w
}
