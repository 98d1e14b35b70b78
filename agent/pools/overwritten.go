package pools

import (
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

// lostAddress returns the address that was allocated to a Service if its status no longer has it, and otherwise "".
// Another load-balancer controller replaces status.loadBalancer and leaves the conditions, so the condition is the only
// stored record of the address. lostAddress parses the output of allocationText.
func lostAddress(eg *v1beta1.Egress) string {
	if eg == nil || !serviceip.IsService(eg) || !isAllocated(eg) {
		return ""
	}
	rest, named := strings.CutPrefix(condition(eg).Message, allocationPrefix)
	ip, _, _ := strings.Cut(rest, " ")
	if !named || ip == eg.Spec.EgressIP {
		return ""
	}
	return ip
}

// warnOfSecondWriter records an Event if the status of svc has a different address than the one allocated from its
// pool.
func (c *Controller) warnOfSecondWriter(svc *corev1.Service) {
	eg := serviceip.Egress(svc, serviceip.Agent)
	if ip := lostAddress(eg); ip != "" && eg.Spec.EgressIP != "" {
		c.s.Cluster.Record(boundary.Ref{Kind: boundary.KindEgress, Name: eg.Name}, "Warning", "StatusOverwritten",
			"another controller replaced the pool address "+ip+" with "+eg.Spec.EgressIP+" in status.loadBalancer: "+
				"turn that controller off (with k3s: --disable=servicelb), or remove the annotation "+
				serviceip.PoolAnnotation)
	}
}
