package services

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath/openflow"
)

// A manually written endpoint can be an address of another Service, or be outside the cluster. This file follows such
// endpoints, so that policies and Egresses still see which Pod opened a connection.

// maxChainLength limits how many Service addresses are followed when the endpoints of a Service port are addresses of
// other Services. It bounds the work that a tenant can cause.
const maxChainLength = 16

// hasManualEndpoints reports whether the Service with the given namespace/name key has an endpoint whose address is not
// a Pod's. Such an endpoint is usually written by hand. A Pod's address is one in a node's Pod CIDR, other than the
// gateway's, or one that an IPPool has allocated. The endpoint's targetRef is ignored, because the author of an
// EndpointSlice can write anything there.
func (r *renderer) hasManualEndpoints(key string) bool {
	manual := func(e discoveryv1.Endpoint) bool {
		if len(e.Addresses) == 0 {
			return false
		}
		ip, err := boundary.ParseAddr(e.Addresses[0])
		return err == nil && !r.isPod(ip)
	}
	return slices.ContainsFunc(r.Slices.Get(key), func(s *discoveryv1.EndpointSlice) bool {
		return slices.ContainsFunc(s.Endpoints, manual)
	})
}

func (r *renderer) isPod(ip netip.Addr) bool {
	if network, ok := r.PodNetworkOf(ip); ok {
		return ip != config.GatewayOf(network)
	}
	return r.NodeOfPooled(ip) != ""
}

// isNodeAddress reports whether ip is a known address of any node, including the gateways of Pod networks.
func (r *renderer) isNodeAddress(ip netip.Addr) bool {
	network, ok := r.PodNetworkOf(ip)
	return (ok && ip == config.GatewayOf(network)) || r.NodesAt.Has(ip) || r.Addresses.Has(ip)
}

// mayHaveNodePorts reports whether some proxy may serve node ports at an address. The settings of kube-proxy are not
// known, and by default it serves them at every address of a node.
func (r *renderer) mayHaveNodePorts(ip netip.Addr) bool {
	has := func(p netip.Prefix) bool { return p.Contains(ip) }
	anyAddress := !r.Cfg.ProxyAll || slices.ContainsFunc(r.Cfg.NodePortAddresses, has)
	return r.servesNodePortsAt(ip) || (anyAddress && r.isNodeAddress(ip))
}

// nextService is the Service port whose address another Service uses as an endpoint.
type nextService struct {
	unit.Port
	// picks are the endpoints for new connections from Pods. serving are the endpoints that keep existing connections.
	picks, serving []Endpoint
	// plain is set if this node does nothing but pick an endpoint. It is false if the Service has session affinity or
	// source ranges, or if another node or proxy serves the address.
	plain bool
}

// serviceBehind returns the Service port that is reached at the given endpoint's address and port, if there is one. A
// manually written endpoint can point to another Service in this way.
func (r *renderer) serviceBehind(e Endpoint, proto uint8) (h nextService, found bool) {
	ip := e.Addr()
	if r.isPod(ip) {
		return h, false
	}
	keys := slices.Concat(r.claims.owners.Get(ip), r.claims.byExternalIP.Get(ip))
	if r.mayHaveNodePorts(ip) {
		keys = append(keys, r.claims.nodePorts.Get(claim{netip.AddrPortFrom(netip.Addr{}, e.Port()), proto})...)
	}
	for _, key := range keys {
		svc := r.Services.Get(key)
		for i := range svc.Spec.Ports {
			if p := &svc.Spec.Ports[i]; rule.Protocol(p.Protocol) == proto {
				h, found = r.servicePortAt(e.AddrPort, key, svc, p)
				if found {
					return h, true
				}
			}
		}
	}
	return h, false
}

func (r *renderer) servicePortAt(at netip.AddrPort, key string, svc *corev1.Service,
	p *corev1.ServicePort) (h nextService, found bool) {
	v6 := at.Addr().Is6()
	isNodePort := p.NodePort == int32(at.Port()) && r.mayHaveNodePorts(at.Addr())
	if (!isNodePort && p.Port != int32(at.Port())) || !clusterIP(svc, v6).IsValid() {
		return h, false
	}
	h.Port = unit.Port{Service: key, Name: portName(p.Name, p.Protocol), V6: v6}
	sp := &servicePort{Service: pipeline.Service{Unit: unit.ServicePort.Of(h.Port), V6: v6}}
	if !state.IsSkipped(r.Cfg, svc) {
		internalLocal, _ := onlyLocal(svc)
		r.addFrontends(&pipeline.List{}, sp, svc, p, internalLocal, false)
	}
	i := slices.IndexFunc(sp.Frontends, func(f pipeline.Frontend) bool {
		own := f.Addr == at.Addr() || (f.NodePort && slices.Contains(r.NodePortAddresses(), at.Addr()))
		return own && f.Port == at.Port()
	})
	if i < 0 && !isNodePort && at.Addr() != clusterIP(svc, v6) {
		return h, false
	}
	_, sel := selectEndpoints(r.View, svc, p, v6, func(netip.Addr) bool { return false })
	h.picks = sel.Serving
	h.serving = sel.Serving
	if i >= 0 {
		h.plain = affinity(svc) == 0 && len(sp.Frontends[i].Sources) == 0
		h.picks = sel.Cluster
		if sp.Frontends[i].Local {
			h.picks = sel.Local
		}
	}
	return h, true
}

// chain is the result of the method follow, which replaces each endpoint that points to another Service with that
// Service's endpoints. The field ends has the resulting endpoints, from which Pods pick. The field serving has those
// endpoints of the other Services whose condition is Serving.
type chain struct {
	ends, serving []Endpoint
	// opaque is the subset of ends that are Service addresses which could not be followed.
	opaque []Endpoint
	// differs is set if any endpoint was replaced by the endpoints of another Service.
	differs bool
}

// follow recursively replaces each endpoint that points to another Service port with that port's endpoints. The given
// endpoints belong to startPort. An endpoint is not replaced in these cases:
//   - the other port has session affinity, source ranges or no endpoints;
//   - another node or proxy serves the other port;
//   - the endpoint points back to startPort;
//   - maxChainLength addresses have been followed already.
func (r *renderer) follow(startPort unit.Port, proto uint8, endpoints []Endpoint) (c chain) {
	followed := map[netip.AddrPort]bool{}
	for queue := slices.Clone(endpoints); len(queue) > 0; queue = queue[1:] {
		e := queue[0]
		switch h, found := r.serviceBehind(e, proto); {
		case followed[e.AddrPort]:
		case !found:
			c.ends = append(c.ends, e)
		case !h.plain || len(h.picks) == 0 || h.Port == startPort || len(followed) == maxChainLength:
			c.ends = append(c.ends, e)
			c.opaque = append(c.opaque, e)
		default:
			followed[e.AddrPort] = true
			c.differs = true
			c.serving = append(c.serving, h.serving...)
			queue = append(queue, h.picks...)
		}
	}
	c.ends = dedupEndpoints(c.ends)
	return c
}

// leadsOutside reports whether a connection to any of the endpoints may end at an address outside the cluster, to which
// Egresses apply. It follows endpoints that point to other Services. It returns true if there are too many to follow.
func (r *renderer) leadsOutside(proto uint8, endpoints ...Endpoint) bool {
	seen := map[netip.AddrPort]bool{}
	for queue := slices.Clone(endpoints); len(queue) > 0; queue = queue[1:] {
		e := queue[0]
		switch h, found := r.serviceBehind(e, proto); {
		case seen[e.AddrPort]:
		case found && len(seen) < maxChainLength:
			seen[e.AddrPort] = true
			queue = append(queue, h.picks...)
		case found || r.isOutside(e):
			return true
		}
	}
	return false
}

// isOutside reports whether the endpoint is outside the cluster, so that Egresses apply to its traffic. It is false for
// Pod, node and link-local addresses, and for addresses in the Service CIDRs or the configured ExceptCIDRs.
func (r *renderer) isOutside(e Endpoint) bool {
	ip := e.Addr()
	if r.NodeOfPods(ip) != "" || r.NodeOfPooled(ip) != "" {
		return false
	}
	excepted := slices.ContainsFunc(r.Cfg.ExceptCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) })
	return !excepted && !r.isNodeAddress(ip) && !ip.IsLinkLocalUnicast() && !r.inServiceNetwork(ip)
}

// podGroups returns up to two OpenFlow groups that Pods use instead of the usual group of the Service port key. The
// parameter endpoints has the endpoints of that usual group, and local is true if it is the group for the traffic
// policy Local. The returned groups have no IDs yet.
//
//   - If some endpoints point to other Services, one group has those Services' endpoints in their place.
//   - With strictEgress, one group is for the Pods that have an Egress. It omits the endpoints through which they could
//     leave the cluster with a node's address, and exists only if there are such endpoints.
func (r *renderer) podGroups(key unit.Port, proto uint8, local bool, endpoints []Endpoint) (list []pipeline.PodGroup) {
	c := r.follow(key, proto, endpoints)
	if c.differs {
		list = append(list, pipeline.PodGroup{Local: local, Backends: backends(c.ends)})
	}
	if !r.Cfg.StrictEgress {
		return list
	}
	masquerading := map[netip.AddrPort]bool{}
	for _, e := range c.opaque {
		masquerading[e.AddrPort] = r.leadsOutside(proto, e)
	}
	safe := filter(c.ends, func(e *Endpoint) bool { return !masquerading[e.AddrPort] })
	if len(safe) < len(c.ends) {
		list = append(list, pipeline.PodGroup{Local: local, Strict: true, Backends: backends(safe)})
	}
	return list
}

// addChains completes a Service port whose endpoints may point to other Services. It sets the OpenFlow groups that Pods
// use (see podGroups). For UDP and SCTP, it also collects the other Services' endpoints. With strictEgress, it further
// notes the UDP and SCTP endpoints through which a Pod could leave the cluster with a node's address.
func (r *renderer) addChains(sp *servicePort, key unit.Port, sel Selection) {
	if sp.ClusterGroup != 0 {
		sp.PodGroups = r.podGroups(key, sp.Proto, false, sel.Cluster)
	}
	if sp.LocalGroup != 0 {
		sp.PodGroups = append(sp.PodGroups, r.podGroups(key, sp.Proto, true, sel.Local)...)
	}
	for i, g := range sp.PodGroups {
		sp.PodGroups[i].ID = r.group(sp.Unit, roleOf(g))
	}
	if sp.Serving != nil {
		for _, endpoints := range [][]Endpoint{sel.Serving, sel.Cluster, sel.Local} {
			sp.chainedEndpoints = append(sp.chainedEndpoints, r.follow(key, sp.Proto, endpoints).serving...)
		}
	}
	if sp.Serving != nil && r.Cfg.StrictEgress {
		for _, e := range slices.Concat(sel.Serving, sp.chainedEndpoints) {
			if _, isService := r.serviceBehind(e, sp.Proto); isService && r.leadsOutside(sp.Proto, e) {
				sp.masquerading = append(sp.masquerading, e.AddrPort)
			}
		}
	}
}

// strictNodePorts returns each node address and node port through which a Pod could reach an endpoint of the Service
// port outside the cluster. Another node or kube-proxy would forward such a connection with a node's address, bypassing
// the Pod's Egress. It returns nil unless strictEgress is on.
func (r *renderer) strictNodePorts(port *corev1.ServicePort, v6 bool, sel Selection) (list []netip.AddrPort) {
	if !r.Cfg.StrictEgress || port.NodePort == 0 || !r.leadsOutside(rule.Protocol(port.Protocol), sel.Serving...) {
		return nil
	}
	addresses := reads.Keys(r.Addresses.Keyed, netip.Addr.Compare)
	for _, name := range reads.Keys(r.Nodes.Keyed, cmp.Compare) {
		node := r.Nodes.Get(name)
		addresses = append(addresses, node.Addresses...)
		for _, network := range node.PodCIDRs {
			addresses = append(addresses, config.GatewayOf(network))
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	for _, a := range slices.Compact(addresses) {
		if a.Is6() == v6 && a.IsGlobalUnicast() && r.mayHaveNodePorts(a) {
			list = append(list, netip.AddrPortFrom(a, uint16(port.NodePort)))
		}
	}
	return list
}

// serveStrictPods keeps Pods from bypassing their Egress through a node port, if strictEgress is on. It adds a frontend
// to sp for each node address and port from strictNodePorts that this node does not already serve. Only Pods with an
// Egress use these frontends. Their own node then picks the endpoint and applies the Egress, instead of another node or
// kube-proxy forwarding the connection with a node's address.
func (r *renderer) serveStrictPods(sp *servicePort, port *corev1.ServicePort, sel Selection) {
	for _, at := range r.strictNodePorts(port, sp.V6, sel) {
		if !r.Cfg.ProxyAll || (sp.nodePort != 0 && !slices.Contains(r.NodePortAddresses(), at.Addr())) {
			sp.Frontends = append(sp.Frontends,
				pipeline.Frontend{Addr: at.Addr(), Port: at.Port(), External: true, OnlyStrict: true})
		}
	}
}

// refuseStrictPods handles a Service that the agent leaves to another proxy, when strictEgress is on. It blocks Pods
// that have an Egress from those ports of the Service that may lead out of the cluster. The argument ip is the
// Service's ClusterIP.
func (r *renderer) refuseStrictPods(l *pipeline.List, key string, svc *corev1.Service, ip netip.Addr) {
	for i := range svc.Spec.Ports {
		p := &svc.Spec.Ports[i]
		proto := rule.Protocol(p.Protocol)
		_, sel := selectEndpoints(r.View, svc, p, ip.Is6(), func(netip.Addr) bool { return false })
		if !r.leadsOutside(proto, sel.Serving...) {
			continue
		}
		for _, at := range append(r.strictNodePorts(p, ip.Is6(), sel), netip.AddrPortFrom(ip, uint16(p.Port))) {
			r.pipeline().NotForStrictSources(l, unit.ServiceSkip.Of(key), proto, at)
			if itself := []netip.AddrPort{at}; proto != openflow.ProtoTCP {
				r.addDestination(l, pipeline.ServiceZone(ip.Is6()), proto, at, itself, itself)
			}
		}
	}
}
