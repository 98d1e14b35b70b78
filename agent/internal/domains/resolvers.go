package domains

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/internal/dns"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/rule"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// deriveResolvers returns the getter of the trusted resolvers in the node's IP families.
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
		named := slices.Contains(names, key)
		if !named && len(addresses) == 0 {
			return nil, false
		}
		var list []pipeline.Resolver
		for _, text := range svc.Spec.ClusterIPs {
			a, err := netip.ParseAddr(text)
			for _, port := range svc.Spec.Ports {
				isDNS := port.Port == dns.Port && port.Protocol != corev1.ProtocolSCTP
				if err == nil && isDNS && (named || slices.Contains(addresses, a)) {
					proto := rule.Protocol(port.Protocol)
					list = append(list, pipeline.Resolver{Address: a, Proto: proto, Service: true})
				}
			}
		}
		return list, len(list) > 0
	})
	return reads.Derive(s.Graph, func() (all []pipeline.Resolver) {
		for _, key := range services.Keys(cmp.Compare) {
			all = append(all, services.Get(key)...)
		}
		for _, a := range addresses {
			if !slices.ContainsFunc(all, func(r pipeline.Resolver) bool { return r.Address == a }) {
				all = append(all, pipeline.Resolver{Address: a, Proto: openflow.ProtoUDP},
					pipeline.Resolver{Address: a, Proto: openflow.ProtoTCP})
			}
		}
		return slices.DeleteFunc(all, func(r pipeline.Resolver) bool {
			_, has := cfg.Gateway(r.Address.Is6())
			return !has
		})
	})
}
