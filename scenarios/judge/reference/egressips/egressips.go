// Package egressips reads the addresses of an Egress for the reference model and the invariants, independently of the
// agent's code.
//
// The results have only the fields IP and Pool. Pool is empty if the address is static, and IP is empty if the address
// has not been allocated yet.
package egressips

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// InSpec returns the addresses in the spec of an Egress. If the lists EgressIPs or ExternalIPPools are set, they are
// paired by index, and the fields EgressIP and ExternalIPPool are ignored.
func InSpec(e *v1beta1.Egress) []v1beta1.EgressAddress {
	ips := e.Spec.EgressIPs
	pools := e.Spec.ExternalIPPools
	if len(ips)+len(pools) == 0 {
		return []v1beta1.EgressAddress{{IP: e.Spec.EgressIP, Pool: e.Spec.ExternalIPPool}}
	}
	out := make([]v1beta1.EgressAddress, max(len(ips), len(pools)))
	for i, ip := range ips {
		out[i].IP = ip
	}
	for i, pool := range pools {
		out[i].Pool = pool
	}
	return out
}

// Requested returns the addresses that an Egress uses. These are the addresses in its spec. Where the spec names a
// pool but no address, the Egress keeps an address that is still allocated to it from that pool.
func Requested(e *v1beta1.Egress) []v1beta1.EgressAddress {
	wanted := InSpec(e)
	for i, w := range wanted {
		if w.IP != "" {
			continue
		}
		for _, a := range Allocations(e) {
			inUse := slices.ContainsFunc(wanted, func(other v1beta1.EgressAddress) bool { return other.IP == a.IP })
			if a.Pool == w.Pool && !inUse {
				wanted[i].IP = a.IP
				break
			}
		}
	}
	return wanted
}

// Allocations returns the addresses that the condition IPAllocated or IPPartlyAllocated lists, if it is true. The list
// has the form "address IP of pool NAME and address IP of pool NAME". Remarks may follow after a semicolon.
func Allocations(e *v1beta1.Egress) []v1beta1.EgressAddress {
	var allocations []v1beta1.EgressAddress
	for _, c := range e.Status.Conditions {
		if c.Status != corev1.ConditionTrue || (c.Type != v1beta1.IPAllocated && c.Type != v1beta1.IPPartlyAllocated) {
			continue
		}
		list, _, _ := strings.Cut(c.Message, ";")
		for entry := range strings.SplitSeq(strings.ReplaceAll(list, " and address ", ";address "), ";") {
			words := strings.Fields(entry)
			if len(words) == 5 && words[0] == "address" {
				allocations = append(allocations, v1beta1.EgressAddress{IP: words[1], Pool: words[4]})
			}
		}
	}
	return allocations
}
