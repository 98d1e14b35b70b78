package reference

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
)

// requestedIP is an address in the spec of an Egress, with its ExternalIPPool. The pool is empty if the address is
// static, and the ip is empty if it has not been allocated yet.
type requestedIP struct{ ip, pool string }

// specIPs returns the addresses in the spec of an Egress. If the lists EgressIPs or ExternalIPPools are set, they are
// paired by index, and the fields EgressIP and ExternalIPPool are ignored.
func specIPs(e *v1beta1.Egress) []requestedIP {
	ips := e.Spec.EgressIPs
	pools := e.Spec.ExternalIPPools
	if len(ips)+len(pools) == 0 {
		return []requestedIP{{e.Spec.EgressIP, e.Spec.ExternalIPPool}}
	}
	out := make([]requestedIP, max(len(ips), len(pools)))
	for i, ip := range ips {
		out[i].ip = ip
	}
	for i, pool := range pools {
		out[i].pool = pool
	}
	return out
}

// HasFromPool reports whether the spec of Egress e lists address a together with an ExternalIPPool, and not as a static
// address.
func HasFromPool(e *v1beta1.Egress, a netip.Addr) bool {
	fromPool := func(w requestedIP) bool { return w.pool != "" && containsIP([]string{w.ip}, a) }
	return slices.ContainsFunc(requestedIPs(e), fromPool)
}

// Names reports whether address a appears as an Egress IP in the spec or the status of Egress e.
func Names(e *v1beta1.Egress, a netip.Addr) bool {
	return containsIP([]string{e.Status.EgressIP}, a) || containsIP(e.Status.EgressIPs, a) ||
		slices.ContainsFunc(requestedIPs(e), func(w requestedIP) bool { return containsIP([]string{w.ip}, a) })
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

// PoolOf returns the ExternalIPPool from which an Egress or a Service got address a, or nil if there is none.
func (v *View) PoolOf(a netip.Addr) *v1beta1.ExternalIPPool {
	for _, name := range slices.Sorted(maps.Keys(v.Egresses)) {
		for _, w := range requestedIPs(v.Egresses[name]) {
			if w.pool != "" && containsIP([]string{w.ip}, a) {
				return v.Pools[w.pool]
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(v.Services)) {
		if ip, pool := BalancerOf(v.Services[key]); ip == a {
			return v.Pools[pool]
		}
	}
	return nil
}

// Wishes returns the addresses that the spec of Egress e requests, each with its ExternalIPPool. The pool is empty for
// a static address. The IP is empty if it has not been allocated yet.
func Wishes(e *v1beta1.Egress) (out []v1beta1.EgressAddress) {
	for _, w := range specIPs(e) {
		if w != (requestedIP{}) {
			out = append(out, v1beta1.EgressAddress{IP: w.ip, Pool: w.pool})
		}
	}
	return out
}
