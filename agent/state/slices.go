package state

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/boundary"
	"towtank/agent/reads"
)

// apiServer is the Service whose endpoints are the API server.
const apiServer = "default/kubernetes"

// APIServer is a port of the API server, together with the key of the EndpointSlice that lists it.
type APIServer struct {
	Port  uint16
	slice string
}

// ServiceOfSlice returns the namespace/name of the Service that the EndpointSlice s belongs to. It returns "" if the
// slice has no Service or belongs to a headless Service; kube-proxy ignores such slices too.
func ServiceOfSlice(s *discoveryv1.EndpointSlice) string {
	n := s.Labels[discoveryv1.LabelServiceName]
	if _, headless := s.Labels[corev1.IsHeadlessService]; n == "" || headless {
		return ""
	}
	return s.Namespace + "/" + n
}

func (s *State) indexSlices() {
	s.View.onlyLocal = reads.Project(s.Services.Table, func(_ string, svc *corev1.Service) (bool, bool) {
		return true, svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
	})
	type slice = *discoveryv1.EndpointSlice
	s.View.Slices = reads.Index(s.Slices.Table, func(a, b slice) int { return strings.Compare(a.Name, b.Name) },
		func(_ string, sl slice, add func(string, slice)) { add(ServiceOfSlice(sl), sl) })
	s.View.APIServers = reads.Index(s.Slices.Table, func(a, b APIServer) int { return cmp.Compare(a.Port, b.Port) },
		func(key string, sl slice, add func(netip.Addr, APIServer)) {
			if ServiceOfSlice(sl) != apiServer {
				return
			}
			for _, e := range sl.Endpoints {
				for _, text := range e.Addresses {
					for _, p := range sl.Ports {
						if a, err := boundary.ParseAddr(text); err == nil && p.Port != nil {
							add(a, APIServer{uint16(*p.Port), key})
						}
					}
				}
			}
		})
}

// Balancing returns those of the given nodes that may hold a load-balancer IP of the named Service. With
// externalTrafficPolicy Local, these are the nodes with a ready endpoint. If there are none, they are the nodes with a
// terminating endpoint that is still serving. With any other policy, all given nodes qualify.
func (v *View) Balancing(service string, nodes []string) []string {
	if !v.onlyLocal.Has(service) {
		return nodes
	}
	ready := map[string]bool{}
	terminating := map[string]bool{}
	for _, slice := range v.Slices.Get(service) {
		for i := range slice.Endpoints {
			e := &slice.Endpoints[i]
			switch c := e.Conditions; {
			case e.NodeName == nil:
			case ptr.Deref(c.Ready, true):
				ready[*e.NodeName] = true
			case ptr.Deref(c.Serving, true) && ptr.Deref(c.Terminating, false):
				terminating[*e.NodeName] = true
			}
		}
	}
	in := func(set map[string]bool) []string {
		return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return !set[n] })
	}
	if with := in(ready); len(with) > 0 {
		return with
	}
	return in(terminating)
}

// EndpointNodes returns the sorted nodes that have an endpoint of the named Service, if its externalTrafficPolicy is
// Local. With any other policy, isLocal is false.
func (v *View) EndpointNodes(service string) (nodes []string, isLocal bool) {
	if !v.onlyLocal.Has(service) {
		return nil, false
	}
	for _, slice := range v.Slices.Get(service) {
		for i := range slice.Endpoints {
			if node := slice.Endpoints[i].NodeName; node != nil {
				nodes = append(nodes, *node)
			}
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes), true
}
