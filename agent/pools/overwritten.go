package pools

import (
	corev1 "k8s.io/api/core/v1"

	"towtank/agent/addresses/allocation"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

// lostAddress returns the pool address that was allocated to a Service, if the Service's status no longer has that
// address. Otherwise it returns "". The argument is the Egress that represents the Service.
//
// Another load-balancer controller may replace status.loadBalancer, but leaves the conditions. So lostAddress reads the
// address from the message of the allocation condition (see package allocation).
func lostAddress(eg *v1beta1.Egress) string {
	if eg == nil || !serviceip.IsService(eg) || !isAllocated(eg) {
		return ""
	}
	allocated := allocation.Current(eg)
	if len(allocated) == 0 || allocated[0].IP == eg.Spec.EgressIP {
		return ""
	}
	return allocated[0].IP
}

// warnOfSecondWriter records a warning Event if a Service's status has a different address than the one allocated from
// its pool. That means that another load-balancer controller writes the status too.
func (c *Controller) warnOfSecondWriter(svc *corev1.Service) {
	eg := serviceip.Egress(svc, serviceip.Agent)
	if ip := lostAddress(eg); ip != "" && eg.Spec.EgressIP != "" {
		c.s.Cluster.Record(boundary.Ref{Kind: boundary.KindEgress, Name: eg.Name}, "Warning", "StatusOverwritten",
			"another controller replaced the pool address "+ip+" with "+eg.Spec.EgressIP+" in status.loadBalancer: "+
				"turn that controller off (with k3s: --disable=servicelb), or remove the annotation "+
				serviceip.PoolAnnotation)
	}
}
