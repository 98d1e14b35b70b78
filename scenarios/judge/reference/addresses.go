package reference

import (
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/reference/egressips"
)

// HasFromPool reports whether the spec of Egress e lists address a together with an ExternalIPPool, and not as a static
// address.
func HasFromPool(e *v1beta1.Egress, a netip.Addr) bool {
	fromPool := func(w v1beta1.EgressAddress) bool { return w.Pool != "" && containsIP([]string{w.IP}, a) }
	return slices.ContainsFunc(egressips.Requested(e), fromPool)
}

// Names reports whether address a appears as an Egress IP in the spec or the status of Egress e.
func Names(e *v1beta1.Egress, a netip.Addr) bool {
	matches := func(w v1beta1.EgressAddress) bool { return containsIP([]string{w.IP}, a) }
	return containsIP([]string{e.Status.EgressIP}, a) || containsIP(e.Status.EgressIPs, a) ||
		slices.ContainsFunc(egressips.Requested(e), matches)
}

// SaysHeld reports whether the status of any Egress or Service says that address a is assigned to the named node.
func (v *View) SaysHeld(a netip.Addr, node string) bool {
	ofAddress := func(c v1beta1.EgressCondition) bool {
		return string(c.Type) == "Address/"+a.String() && c.Node == node
	}
	for _, e := range v.Egresses { //determinism:ignore it is an or
		if (Names(e, a) && e.Status.EgressNode == node) || slices.ContainsFunc(e.Status.Conditions, ofAddress) {
			return true
		}
	}
	for _, s := range v.Services {
		if ip, _ := BalancerOf(s); ip == a && s.Status.LoadBalancer.Ingress[0].Hostname == node {
			return true
		}
	}
	return false
}

// HasOwnSubnet reports whether address a is the load balancer IP of a Service, and comes from an ExternalIPPool that
// sets subnetInfo.
func (v *View) HasOwnSubnet(a netip.Addr) bool {
	for _, s := range v.Services {
		if ip, pool := BalancerOf(s); ip == a && v.Pools[pool] != nil && v.Pools[pool].Spec.SubnetInfo != nil {
			return true
		}
	}
	return false
}

// Wishes returns the addresses that the spec of Egress e requests, each with its ExternalIPPool. The pool is empty for
// a static address. The IP is empty if it has not been allocated yet.
func Wishes(e *v1beta1.Egress) (out []v1beta1.EgressAddress) {
	for _, w := range egressips.InSpec(e) {
		if w != (v1beta1.EgressAddress{}) {
			out = append(out, w)
		}
	}
	return out
}
