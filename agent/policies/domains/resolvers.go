package domains

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/policies/clusterdns"
	"towtank/agent/policies/dns"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// targetPorts returns the source ports that DNS replies from the named Service port can have, sorted. These are the
// target ports in the EndpointSlices, and port 53. Port 53 is always included, because the switch sees the ClusterIP
// and the Service port if the host proxies the Service.
func targetPorts(endpoints []*discoveryv1.EndpointSlice, name string) []uint16 {
	ports := []uint16{dns.Port}
	for _, slice := range endpoints {
		for _, p := range slice.Ports {
			if ptr.Deref(p.Name, "") == name && p.Port != nil {
				ports = append(ports, uint16(*p.Port))
			}
		}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// deriveResolvers returns a getter for the trusted resolvers in the node's IP families. The list is recomputed when
// Services or EndpointSlices change.
func deriveResolvers(s *state.State) func() []pipeline.Resolver {
	cfg := s.View.Cfg
	names := cfg.TrustedResolvers()
	var addresses []netip.Addr
	for _, name := range names {
		if a, err := netip.ParseAddr(name); err == nil {
			addresses = append(addresses, a)
		}
	}
	// A Service is trusted only for the protocols for which it has port 53. Another Service may serve the others.
	services := reads.Project(s.View.Services, func(key string, svc *corev1.Service) ([]pipeline.Resolver, bool) {
		named := slices.Contains(names, key) || (len(cfg.Resolvers) == 0 && clusterdns.IsDefaultResolver(svc))
		if !named && len(addresses) == 0 {
			return nil, false
		}
		var list []pipeline.Resolver
		for _, text := range svc.Spec.ClusterIPs {
			a, err := netip.ParseAddr(text)
			for _, port := range svc.Spec.Ports {
				isDNS := port.Port == dns.Port && port.Protocol != corev1.ProtocolSCTP
				if err == nil && isDNS && (named || slices.Contains(addresses, a)) {
					list = append(list, pipeline.Resolver{Address: a, Proto: rule.Protocol(port.Protocol), Service: key,
						PortName: port.Name})
				}
			}
		}
		return list, len(list) > 0
	})
	return reads.Derive(s.Graph, func() (all []pipeline.Resolver) {
		keys := reads.Keys(services.Keyed, cmp.Compare)
		if len(cfg.Resolvers) == 0 && services.Has(config.DefaultResolver) {
			keys = names
		}
		for _, key := range keys {
			for _, r := range services.Get(key) {
				r.Ports = targetPorts(s.View.Slices.Get(key), r.PortName)
				all = append(all, r)
			}
		}
		for _, a := range addresses {
			if !slices.ContainsFunc(all, func(r pipeline.Resolver) bool { return r.Address == a }) {
				for _, proto := range []uint8{openflow.ProtoUDP, openflow.ProtoTCP} {
					all = append(all, pipeline.Resolver{Address: a, Proto: proto, Ports: []uint16{dns.Port}})
				}
			}
		}
		return slices.DeleteFunc(all, func(r pipeline.Resolver) bool {
			_, has := cfg.Gateway(r.Address.Is6())
			return !has
		})
	})
}

// endpointsOf returns the addresses of a Service's ready or serving endpoints. Other endpoints are left out, because
// their addresses may already belong to other Pods.
func (d *Domains) endpointsOf(service string) map[netip.Addr]bool {
	if known := d.endpoints[service]; known != nil {
		return known
	}
	all := map[netip.Addr]bool{}
	for _, slice := range d.state.View.Slices.Peek(service) {
		for _, e := range slice.Endpoints {
			serves := ptr.Deref(e.Conditions.Ready, true) || ptr.Deref(e.Conditions.Serving, true)
			for _, text := range e.Addresses {
				if a, err := boundary.ParseAddr(text); err == nil && serves {
					all[a] = true
				}
			}
		}
	}
	d.endpoints[service] = all
	return all
}

// leadsToResolver reports whether the actual sender of a DNS reply, route.Endpoint, can be trusted. The sender must be
// the trusted resolver route.Resolver itself, or an endpoint that the resolver's Service still uses. The check is
// needed because a conntrack entry may outlive its endpoint, and any Pod may get that endpoint's address.
func (d *Domains) leadsToResolver(route pipeline.Route) bool {
	server := route.Endpoint.Addr()
	return slices.ContainsFunc(d.resolvers(), func(r pipeline.Resolver) bool {
		if r.Address != route.Resolver {
			return false
		}
		if server == r.Address {
			return true
		}
		return r.Service != "" && (d.endpointsOf(r.Service)[server] || d.stillSendsTo(r, server))
	})
}

// stillSendsTo reports whether the switch still has the DNAT flow for a removed endpoint of the resolver r. The flow
// remains if the update of the resolver's Service is rate-limited or was rejected. stillSendsTo returns false while the
// update is being written, because the state of the flow is then unknown.
func (d *Domains) stillSendsTo(r pipeline.Resolver, endpoint netip.Addr) bool {
	name := cmp.Or(r.PortName, strings.ToLower(rule.ProtocolName(r.Proto)))
	port := unit.ServicePort.Of(unit.Port{Service: r.Service, Name: name, V6: r.Address.Is6()})
	return slices.ContainsFunc(d.env.Store.OnNode(port), func(o datapath.Object) bool {
		return pipeline.EndpointIn(o) == endpoint && (!d.env.Store.Leaving(o.Key()) || d.state.Refusals.Holds(port))
	})
}
