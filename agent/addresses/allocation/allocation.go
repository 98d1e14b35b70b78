// Package allocation defines how the conditions of an Egress record its pool addresses. The controller writes the
// record, and both the controller and the agents read it. The record is the message of the condition IPAllocated or
// IPPartlyAllocated, whichever has the status True:
//
//	address 10.0.0.5 of pool a and address fd00::5 of pool b
//
// The record is in a message because a message survives both an edit of the spec or the metadata, and a status write by
// an agent of any release. The admission policy keeps agents from changing the record.
package allocation

import (
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
)

var pattern = regexp.MustCompile(`address (\S+) of pool ([^\s,;]+)`)

// Text formats the given addresses for the message of an Egress condition, as in "address 10.0.0.5 of pool a and
// address fd00::5 of pool b".
func Text(addresses ...v1beta1.EgressAddress) string {
	var texts []string
	for _, a := range addresses {
		texts = append(texts, "address "+a.IP+" of pool "+a.Pool)
	}
	return strings.Join(texts, " and ")
}

// Mentioned returns all addresses that the message of an Egress condition names in the format of Text. The result may
// include addresses that are no longer allocated to the Egress.
func Mentioned(message string) []v1beta1.EgressAddress {
	var addresses []v1beta1.EgressAddress
	for _, match := range pattern.FindAllStringSubmatch(message, -1) {
		addresses = append(addresses, v1beta1.EgressAddress{IP: match[1], Pool: match[2]})
	}
	return addresses
}

// IsRecord reports whether c is one of the conditions whose message records the addresses allocated to an Egress:
// IPAllocated or IPPartlyAllocated.
func IsRecord(c v1beta1.EgressCondition) bool {
	return c.Type == v1beta1.IPAllocated || c.Type == v1beta1.IPPartlyAllocated
}

// Current returns the addresses that are allocated to the Egress according to its conditions.
func Current(eg *v1beta1.Egress) []v1beta1.EgressAddress {
	for _, condition := range eg.Status.Conditions {
		if IsRecord(condition) && condition.Status == corev1.ConditionTrue {
			return Mentioned(condition.Message)
		}
	}
	return nil
}

// EffectiveSpec returns the spec of the Egress, with each missing address filled in by one that is still allocated to
// the Egress from the same pool. An address is missing from the moment that a user applies a manifest with an empty
// egressIP until the controller has written the address back.
func EffectiveSpec(eg *v1beta1.Egress) v1beta1.EgressSpec {
	spec := eg.Spec
	addresses := spec.Addresses()
	if !slices.ContainsFunc(addresses, func(a v1beta1.EgressAddress) bool { return a.IP == "" }) {
		return spec
	}
	ips := make([]string, len(addresses))
	for i, a := range addresses {
		ips[i] = a.IP
	}
	for _, allocated := range Current(eg) {
		for i, a := range addresses {
			if ips[i] == "" && a.Pool == allocated.Pool && !slices.Contains(ips, allocated.IP) {
				ips[i] = allocated.IP
				spec.SetIPs(ips)
			}
		}
	}
	return spec
}
