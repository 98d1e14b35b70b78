package reference

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
)

// requestedIP is an address in the spec of an Egress. The pool is empty if the address is static.
type requestedIP struct{ ip, pool string }

// requestedIPs returns the addresses in the spec of an Egress. The lists take the place of the single fields, and pair up
// by position.
func requestedIPs(e *v1beta1.Egress) []requestedIP {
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

// HasFromPool reports whether an Egress has an address from one of its pools.
func HasFromPool(e *v1beta1.Egress, a netip.Addr) bool {
	return slices.ContainsFunc(requestedIPs(e), func(w requestedIP) bool { return w.pool != "" && containsIP([]string{w.ip}, a) })
}

// Names reports whether an Egress names an address, in its spec or its status.
func Names(e *v1beta1.Egress, a netip.Addr) bool {
	return containsIP([]string{e.Status.EgressIP}, a) || containsIP(e.Status.EgressIPs, a) ||
		slices.ContainsFunc(requestedIPs(e), func(w requestedIP) bool { return containsIP([]string{w.ip}, a) })
}

// SaysHeld reports whether the status of an Egress or a Service names a node as the holder of an address.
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

// HasOwnSubnet reports whether a Service has an address from a pool with subnetInfo.
func (v *View) HasOwnSubnet(a netip.Addr) bool {
	for _, s := range v.Services {
		if ip, pool := BalancerOf(s); ip == a && v.Pools[pool] != nil && v.Pools[pool].Spec.SubnetInfo != nil {
			return true
		}
	}
	return false
}

// PoolOf returns the pool from which an Egress or a Service has an address, or nil.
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

// Wishes returns the addresses in the spec of an Egress, each with its pool. Either may be empty.
func Wishes(e *v1beta1.Egress) (out []v1beta1.EgressAddress) {
	for _, w := range requestedIPs(e) {
		if w != (requestedIP{}) {
			out = append(out, v1beta1.EgressAddress{IP: w.ip, Pool: w.pool})
		}
	}
	return out
}
