package tables

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
)

// Balancing returns those of some nodes that may hold a load-balancer address of a Service: all, or with
// externalTrafficPolicy Local those with an endpoint. One that is ending counts if there is no better one.
func (t *Tables) Balancing(service string, nodes []string) []string {
	svc := t.Services[service]
	if svc == nil || svc.Spec.ExternalTrafficPolicy != corev1.ServiceExternalTrafficPolicyLocal {
		return nodes
	}
	ready, ending := map[string]bool{}, map[string]bool{}
	for _, slice := range t.Slices[service] {
		for i := range slice.Endpoints {
			e := &slice.Endpoints[i]
			switch c := e.Conditions; {
			case e.NodeName == nil:
			case ptr.Deref(c.Ready, true):
				ready[*e.NodeName] = true
			case ptr.Deref(c.Serving, true) && ptr.Deref(c.Terminating, false):
				ending[*e.NodeName] = true
			}
		}
	}
	in := func(set map[string]bool) []string {
		return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return !set[n] })
	}
	if with := in(ready); len(with) > 0 {
		return with
	}
	return in(ending)
}
