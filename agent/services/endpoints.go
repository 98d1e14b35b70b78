package services

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/boundary"
	"towtank/agent/state"
)

// Endpoint is one address and port behind a Service port.
type Endpoint struct {
	netip.AddrPort
	Node        string
	Local       bool
	Ready       bool
	Serving     bool
	Terminating bool
	hints       *discoveryv1.EndpointHints // nil: none
}

// isBetterThan reports whether the endpoint e is preferred to the endpoint o, which has the same address. While a Pod
// is being replaced, EndpointSlices can list the address twice. A ready entry wins, and then a serving one.
func (e *Endpoint) isBetterThan(o *Endpoint) bool {
	if e.Ready != o.Ready {
		return e.Ready
	}
	if e.Serving != o.Serving {
		return e.Serving
	}
	if !e.Ready && e.Serving { // An unready endpoint is used only if it is terminating.
		return e.Terminating && !o.Terminating
	}
	return !e.Terminating && o.Terminating
}

// Selection lists the endpoints that this node uses for a Service port, by purpose.
type Selection struct {
	// Cluster are used under the Cluster policy, Local under the Local policy. Both are sorted.
	Cluster, Local []Endpoint
	// OnNode are the usable endpoints that are Pods on this node. They receive the direct server return traffic of
	// other nodes, which may have chosen this node by their own zone or from stale data.
	OnNode []Endpoint
	// Serving are the endpoints that keep their existing connections. They include endpoints that get no new
	// connections because they are terminating or are hinted for another zone.
	Serving []Endpoint
	// Any is set if there is a usable endpoint on any node. In that case, a Local policy without a local endpoint drops
	// packets instead of rejecting them.
	Any bool
}

// collectEndpoints merges the EndpointSlices of a Service into a sorted list of endpoints for one port and IP family.
func collectEndpoints(v *state.View, svcKey, portName string, proto corev1.Protocol, v6 bool) []Endpoint {
	family := discoveryv1.AddressTypeIPv4
	if v6 {
		family = discoveryv1.AddressTypeIPv6
	}
	var all []Endpoint
	// The slices are sorted, so the choice between two equally good endpoints with the same address is deterministic.
	for _, slice := range v.Slices.Get(svcKey) {
		if slice.AddressType != family {
			continue
		}
		for _, p := range slice.Ports {
			portProto := corev1.ProtocolTCP
			if p.Protocol != nil {
				portProto = *p.Protocol
			}
			if p.Port == nil || deref(p.Name) != portName || portProto != proto {
				continue
			}
			all = slices.Grow(all, len(slice.Endpoints))
			for i := range slice.Endpoints {
				all = addEndpoint(v.Cfg.NodeName, all, &slice.Endpoints[i], uint16(*p.Port))
			}
		}
	}
	return dedupEndpoints(all)
}

// dedupEndpoints sorts the endpoints in place, and returns them with only the best entry for each address and port (see
// isBetterThan).
func dedupEndpoints(all []Endpoint) []Endpoint {
	slices.SortStableFunc(all, func(a, b Endpoint) int {
		if c := a.AddrPort.Compare(b.AddrPort); c != 0 {
			return c
		}
		switch {
		case a.isBetterThan(&b):
			return -1
		case b.isBetterThan(&a):
			return 1
		}
		return 0
	})
	return slices.CompactFunc(all, func(a, b Endpoint) bool { return a.AddrPort == b.AddrPort })
}

// addEndpoint converts an entry of an EndpointSlice, and returns the given list with the entry appended. It skips an
// entry without a valid address. The argument localNode is this node's name.
func addEndpoint(localNode string, all []Endpoint, in *discoveryv1.Endpoint, port uint16) []Endpoint {
	if len(in.Addresses) == 0 {
		return all
	}
	// Only the first address of an endpoint is used (Kubernetes, EndpointSlice API).
	ip, err := boundary.ParseAddr(in.Addresses[0])
	if err != nil {
		return all
	}
	c := in.Conditions
	e := Endpoint{
		AddrPort: netip.AddrPortFrom(ip, port),
		Ready:    c.Ready == nil || *c.Ready,
		Node:     deref(in.NodeName),
	}
	e.Serving = c.Serving == nil || *c.Serving // unset means true (Kubernetes, EndpointConditions)
	e.Terminating = c.Terminating != nil && *c.Terminating
	e.Local = e.Node == localNode
	e.hints = in.Hints
	return append(all, e)
}

// choose selects the endpoints that this node uses for each traffic policy. It takes the ready endpoints or, if there
// are none, those that are serving and terminating (KEP-1669). Topology hints apply only to the Cluster policy.
func choose(all []Endpoint, nodeName, zone string, onNode func(netip.Addr) bool) Selection {
	ready := filter(all, func(e *Endpoint) bool { return e.Ready })
	draining := filter(all, func(e *Endpoint) bool { return !e.Ready && e.Serving && e.Terminating })

	var s Selection
	s.Any = len(ready) > 0 || len(draining) > 0
	s.Cluster = applyHints(ready, nodeName, zone)
	if len(s.Cluster) == 0 {
		s.Cluster = draining
	}
	among := func(which func(*Endpoint) bool) []Endpoint {
		if list := filter(ready, which); len(list) > 0 {
			return list
		}
		return filter(draining, which)
	}
	s.Local = among(func(e *Endpoint) bool { return e.Local })
	s.OnNode = among(func(e *Endpoint) bool { return onNode(e.Addr()) })
	s.Serving = filter(all, func(e *Endpoint) bool { return e.Ready || e.Serving })
	return s
}

// applyHints narrows the ready endpoints to those hinted for this node, or else for its zone. Hints apply only if every
// ready endpoint has them and at least one endpoint matches.
func applyHints(ready []Endpoint, nodeName, zone string) []Endpoint {
	if len(ready) == 0 {
		return ready
	}
	every := func(has func(*Endpoint) bool) bool {
		return !slices.ContainsFunc(ready, func(e Endpoint) bool { return !has(&e) })
	}
	if every(func(e *Endpoint) bool { return e.hints != nil && len(e.hints.ForNodes) > 0 }) {
		if mine := filter(ready, func(e *Endpoint) bool {
			return slices.Contains(e.hints.ForNodes,
				discoveryv1.ForNode{Name: nodeName})
		}); len(mine) > 0 {
			return mine
		}
	}
	if zone != "" && every(func(e *Endpoint) bool { return e.hints != nil && len(e.hints.ForZones) > 0 }) {
		if mine := filter(ready, func(e *Endpoint) bool {
			return slices.Contains(e.hints.ForZones,
				discoveryv1.ForZone{Name: zone})
		}); len(mine) > 0 {
			return mine
		}
	}
	return ready
}

// filter returns the endpoints for which the function keep returns true. If all are kept, it returns the input slice
// without copying, so callers must not modify the result.
func filter(in []Endpoint, keep func(*Endpoint) bool) []Endpoint {
	n := 0
	for i := range in {
		if keep(&in[i]) {
			n++
		}
	}
	switch n {
	case 0:
		return nil
	case len(in):
		return in
	}
	out := make([]Endpoint, 0, n)
	for i := range in {
		if keep(&in[i]) {
			out = append(out, in[i])
		}
	}
	return out
}

func deref[T any](p *T) T {
	if p == nil {
		var zero T
		return zero
	}
	return *p
}
