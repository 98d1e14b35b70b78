package reference

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// requestedIPs returns the addresses that an Egress uses. These are the addresses in its spec. Where the spec names a
// pool but no address, the Egress keeps an address that is still allocated to it from that pool.
func requestedIPs(e *v1beta1.Egress) []requestedIP {
	wanted := specIPs(e)
	for i, w := range wanted {
		if w.ip != "" {
			continue
		}
		for _, a := range Allocations(e) {
			inUse := slices.ContainsFunc(wanted, func(other requestedIP) bool { return other.ip == a.IP })
			if a.Pool == w.pool && !inUse {
				wanted[i].ip = a.IP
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
