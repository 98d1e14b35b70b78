package explain

import (
	"fmt"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/serviceip"
	"towtank/sim/kube"
)

// NoAddress explains why a Service of type LoadBalancer has no load-balancer IP. It returns "" if the Service has such
// an IP, is of another type, or names neither a pool nor an address.
func (c *Cluster) NoAddress(svc *corev1.Service) string {
	pool := svc.Annotations[serviceip.PoolAnnotation]
	ip := svc.Spec.LoadBalancerIP
	switch {
	case svc.Spec.Type != corev1.ServiceTypeLoadBalancer || len(svc.Status.LoadBalancer.Ingress) > 0:
		return ""
	case pool != "":
		return fmt.Sprintf("Service %s has no address from pool %s%s", objectKey(svc), pool, c.addressWarning(svc))
	case ip != "":
		return fmt.Sprintf("Service %s asks for the address %s, and nothing gives it one: it names no ExternalIPPool "+
			"(annotation %s)", objectKey(svc), ip, serviceip.PoolAnnotation)
	}
	return ""
}

// NotHeld returns a sentence that states that no node has configured the given load-balancer IP of the Service. The
// sentence ends with the cause, if a Warning Event or a condition of the Service gives one.
func (c *Cluster) NotHeld(svc *corev1.Service, ip string) string {
	return fmt.Sprintf("no node holds %s, the address of Service %s%s", ip, objectKey(svc), c.addressWarning(svc))
}

// addressWarning returns a sentence suffix that explains a problem with the Service's load-balancer IP. The suffix is
// ": " followed by the message of the latest Warning Event. Without such an Event, the message of the first False
// condition is used. The result is "" if there is neither.
func (c *Cluster) addressWarning(svc *corev1.Service) string {
	if why := c.lastWarning(kube.KindService, svc); why != "" {
		return why
	}
	for _, cond := range serviceip.Egress(svc, serviceip.Agent).Status.Conditions {
		if cond.Status == corev1.ConditionFalse {
			return ": " + cond.Message
		}
	}
	return ""
}
