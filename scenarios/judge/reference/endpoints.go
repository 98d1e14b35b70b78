package reference

import (
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
)

// endpoint is one address and port behind a Service port, with the conditions and hints that decide whether it gets
// traffic.
type endpoint struct {
	addr      netip.AddrPort
	node      string
	isPod     bool // the targetRef is a Pod
	ready     bool
	serving   bool
	draining  bool // terminating, and still serving
	zoneHints []string
	nodeHints []string
}

// endpoints returns the endpoints of a Service port in one IP family, sorted and without duplicates. An address can
// have several entries, for example while a Pod is replaced. A ready entry is then preferred, and next a terminating
// entry that still serves.
func (v *View) endpoints(service string, port *corev1.ServicePort, v6 bool) []endpoint {
	family := discoveryv1.AddressTypeIPv4
	if v6 {
		family = discoveryv1.AddressTypeIPv6
	}
	found := map[netip.AddrPort]endpoint{}
	for _, name := range slices.Sorted(maps.Keys(v.Slices[service])) { // sorted, because the first entry wins a tie
		s := v.Slices[service][name]
		if _, headless := s.Labels[corev1.IsHeadlessService]; headless || s.AddressType != family {
			continue
		}
		for _, p := range s.Ports {
			sameProtocol := protocolOrTCP(valueOrZero(p.Protocol)) == protocolOrTCP(port.Protocol)
			if p.Port == nil || valueOrZero(p.Name) != port.Name || !sameProtocol {
				continue
			}
			for i := range s.Endpoints {
				e, ok := parseEndpoint(&s.Endpoints[i], uint16(*p.Port))
				if !ok {
					continue
				}
				if old, twice := found[e.addr]; !twice || preference(e) > preference(old) {
					found[e.addr] = e
				}
			}
		}
	}
	var out []endpoint
	for _, e := range found {
		out = append(out, e)
	}
	slices.SortFunc(out, func(a, b endpoint) int { return a.addr.Compare(b.addr) })
	return out
}

func preference(e endpoint) int {
	switch {
	case e.ready:
		return 3
	case e.draining:
		return 2
	case e.serving:
		return 1
	}
	return 0
}

// parseEndpoint converts an endpoint of an EndpointSlice, and reports whether it has a valid address. Only its first
// address is used. An unset ready or serving condition counts as true (Kubernetes, EndpointConditions).
func parseEndpoint(in *discoveryv1.Endpoint, port uint16) (endpoint, bool) {
	if len(in.Addresses) == 0 {
		return endpoint{}, false
	}
	ip, err := netip.ParseAddr(in.Addresses[0])
	if err != nil {
		return endpoint{}, false
	}
	c := in.Conditions
	e := endpoint{
		addr:  netip.AddrPortFrom(ip, port),
		node:  valueOrZero(in.NodeName),
		isPod: in.TargetRef != nil && in.TargetRef.Kind == "Pod",
		ready: c.Ready == nil || *c.Ready,
	}
	e.serving = c.Serving == nil || *c.Serving
	e.draining = !e.ready && e.serving && valueOrZero(c.Terminating)
	if in.Hints != nil {
		for _, z := range in.Hints.ForZones {
			e.zoneHints = append(e.zoneHints, z.Name)
		}
		for _, n := range in.Hints.ForNodes {
			e.nodeHints = append(e.nodeHints, n.Name)
		}
	}
	return e, true
}

func valueOrZero[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

func protocolOrTCP(p corev1.Protocol) corev1.Protocol {
	if p == "" {
		return corev1.ProtocolTCP
	}
	return p
}

func filterEndpoints(in []endpoint, keep func(endpoint) bool) []endpoint {
	var out []endpoint
	for _, e := range in {
		if keep(e) {
			out = append(out, e)
		}
	}
	return out
}

func isReady(e endpoint) bool    { return e.ready }
func isDraining(e endpoint) bool { return e.draining }

// readyElseDraining returns the ready endpoints. If none is ready, it returns the terminating endpoints that still
// serve. This is Kubernetes' rule for terminating endpoints (KEP-1669).
func readyElseDraining(in []endpoint) []endpoint {
	if r := filterEndpoints(in, isReady); len(r) > 0 {
		return r
	}
	return filterEndpoints(in, isDraining)
}

// usable returns those of the given endpoints to which this node may send a new connection. If policyLocal is true (the
// traffic policy Local), it considers only endpoints on this node, and ignores topology hints. If policyLocal is false,
// it considers endpoints on any node, and hints apply. The second result reports whether any node has an endpoint that
// is ready, or is terminating and still serves.
func (v *View) usable(all []endpoint, policyLocal bool) (use []endpoint, exists bool) {
	anywhere := readyElseDraining(all)
	if policyLocal {
		here := filterEndpoints(all, func(e endpoint) bool { return e.node == v.Node })
		return readyElseDraining(here), len(anywhere) > 0
	}
	if len(anywhere) > 0 && anywhere[0].ready {
		anywhere = v.hinted(anywhere)
	}
	return anywhere, len(anywhere) > 0
}

// onNodesOf returns the endpoints that may receive a connection under direct server return. The ingress node picks one
// of ingressChoices, but that endpoint's node then picks again among its own endpoints. So the result has each of
// allEndpoints that shares a node with one of ingressChoices. Only ready endpoints count, or the terminating ones that
// still serve if none is ready.
func onNodesOf(ingressChoices, allEndpoints []endpoint) []endpoint {
	return filterEndpoints(readyElseDraining(allEndpoints), func(e endpoint) bool {
		return slices.ContainsFunc(ingressChoices, func(u endpoint) bool { return u.node == e.node })
	})
}

// hinted filters the ready endpoints by their topology hints. Hints apply only if every endpoint has one, and at least
// one names this node or its zone. Node hints take precedence over zone hints. If no hints apply, all endpoints are
// returned.
func (v *View) hinted(ready []endpoint) []endpoint {
	apply := func(hints func(endpoint) []string, target string) []endpoint {
		if target == "" || slices.ContainsFunc(ready, func(e endpoint) bool { return len(hints(e)) == 0 }) {
			return nil
		}
		return filterEndpoints(ready, func(e endpoint) bool { return slices.Contains(hints(e), target) })
	}
	if mine := apply(func(e endpoint) []string { return e.nodeHints }, v.Node); len(mine) > 0 {
		return mine
	}
	zone := ""
	if n := v.Nodes[v.Node]; n != nil {
		zone = n.Labels[corev1.LabelTopologyZone]
	}
	if mine := apply(func(e endpoint) []string { return e.zoneHints }, zone); len(mine) > 0 {
		return mine
	}
	return ready
}
