//go:build linux

package netns

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/internal/netpol"
	"towtank/scenarios"
	"towtank/scenarios/check"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

// policies returns what is in force while the cluster is calm, nil if nothing is.
func (c *cluster) policies() (s *netpol.State) {
	if c.opts.NetworkPolicy == config.PolicyEnforce {
		c.api.Do(func(k *kube.Cluster) { s = netpol.Read(k).WithNames(c.names) })
	}
	return s
}

// wayOf returns the way of a flow that enters by a node, without its endpoint.
func (c *cluster) wayOf(f scenarios.Flow, from *source, entry *machine) netpol.Way {
	w := netpol.Way{Client: netpol.End{Addr: from.addr(f.To.Is6()), Pod: from.pod},
		Dialled: netip.AddrPortFrom(f.To, f.Port), Proto: netpol.Protocol(f.Proto), Kept: true}
	if from.m != nil {
		w.ClientNode = from.m.name
	}
	if entry != nil {
		w.Entry = entry.name
	}
	return w
}

// mayDeny reports whether policies may drop a connection to a Service.
func mayDeny(s *netpol.State, w netpol.Way, a *reference.Answer) bool {
	return s != nil && (a.Nested || s.Denials(w) != nil ||
		slices.ContainsFunc(a.Backends, func(b netip.AddrPort) bool { return s.Denials(s.To(w, b)) != nil }))
}

// leaked returns a failure of invariant 8 if policies forbid a connection that has arrived.
func leaked(s *netpol.State, w netpol.Way, from string, r sim.Result) *check.Result {
	if s == nil || !r.Arrived || !r.To.IsValid() || r.To == w.Client.Addr {
		return nil
	}
	w = s.To(w, netip.AddrPortFrom(r.To, r.Port))
	why := s.Forbids(w)
	if why == nil {
		return nil
	}
	node := w.ServerNode
	if why.Direction == netpol.Egress {
		node = w.ClientNode
	}
	return &check.Result{ID: 8, Node: node,
		Detail: fmt.Sprintf("%s -> %s passes, though %s", from, w.Dialled, why.Text)}
}
