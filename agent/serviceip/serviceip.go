// Package serviceip allocates addresses from ExternalIPPools to Services of type LoadBalancer, by reusing the code for
// Egresses. The controller and the agents treat such a Service as an Egress that selects no Pod, so its address is
// allocated, held, announced and moved like any other. [Egress] converts a Service, and [Cluster] converts API calls
// back. The fields correspond as follows:
//
//	Service                                                Egress
//	annotation service.antrea.io/external-ip-pool          spec.externalIPPool
//	spec.loadBalancerIP, status.loadBalancer.ingress[0].ip spec.egressIP
//	status.loadBalancer.ingress[0].hostname                status.egressNode
//	status.conditions                                      status.conditions
package serviceip

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// PoolAnnotation is the Service annotation that names the ExternalIPPool to allocate from. Antrea uses the same
// annotation.
const PoolAnnotation = "service.antrea.io/external-ip-pool"

// Reader selects whether a Service is converted for an agent or for the controller.
type Reader int

// The values of Reader, which select how the function Egress converts a Service.
//
//   - For Agent, the resulting Egress has the address that was allocated to the Service.
//   - For Controller, it has the requested spec.loadBalancerIP instead, if there is one. A Service that has stopped
//     using a pool is converted too, so that the controller can release the Service's address.
const (
	Agent Reader = iota
	Controller
)

// IsService reports whether eg was converted from a Service. Real Egresses are cluster-scoped and have no namespace.
func IsService(eg *v1beta1.Egress) bool { return eg.Namespace != "" }

// Egress converts a LoadBalancer Service to the equivalent Egress, named NAMESPACE/NAME. The argument reader selects
// whether the conversion is for an agent or for the controller.
//
// The result is nil if svc is nil or does not use an ExternalIPPool. As an exception, the controller still gets an
// Egress while the Service has status conditions from its earlier use of a pool.
func Egress(svc *corev1.Service, reader Reader) *v1beta1.Egress {
	if svc == nil {
		return nil
	}
	pool := svc.Annotations[PoolAnnotation]
	if svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
		pool = ""
	}
	eg := &v1beta1.Egress{}
	for _, c := range svc.Status.Conditions {
		if isEgressCondition(c) {
			eg.Status.Conditions = append(eg.Status.Conditions, egressCondition(c))
		}
	}
	if pool == "" && (reader == Agent || len(eg.Status.Conditions) == 0) {
		return nil
	}
	eg.Spec.ExternalIPPool = pool
	if in := svc.Status.LoadBalancer.Ingress; len(in) > 0 && isAllocated(svc.Status.Conditions) {
		eg.Spec.EgressIP = in[0].IP
		eg.Status.EgressNode = nodeOf(in[0].Hostname)
		if eg.Status.EgressNode != "" {
			eg.Status.EgressIP = in[0].IP
		}
	}
	if want := svc.Spec.LoadBalancerIP; reader == Controller && want != "" && want != eg.Spec.EgressIP {
		// The status describes the current address, and does not apply to the requested one.
		eg.Spec.EgressIP = want
		eg.Status.EgressNode = ""
		eg.Status.EgressIP = ""
		eg.Status.Conditions = slices.DeleteFunc(eg.Status.Conditions, func(c v1beta1.EgressCondition) bool {
			return c.Type == v1beta1.IPAllocated && c.Status == corev1.ConditionTrue
		})
	}
	eg.Namespace, eg.Name = svc.Namespace, svc.Namespace+"/"+svc.Name
	eg.UID = svc.UID
	eg.ResourceVersion = svc.ResourceVersion
	eg.CreationTimestamp = svc.CreationTimestamp
	eg.Generation = generation(eg, svc.Spec.ExternalTrafficPolicy)
	return eg
}

// egressCondition converts the condition of a Service. That type has no field for a warning, so setStatus stores the
// warning of a true IPAssigned condition as its reason.
func egressCondition(c metav1.Condition) v1beta1.EgressCondition {
	converted := v1beta1.EgressCondition{
		Type:               v1beta1.EgressConditionType(c.Type),
		Status:             corev1.ConditionStatus(c.Status),
		Reason:             c.Reason,
		Message:            c.Message,
		LastTransitionTime: c.LastTransitionTime,
	}
	isHeld := converted.Type == v1beta1.IPAssigned && converted.Status == corev1.ConditionTrue
	if isHeld && c.Reason != v1beta1.ReasonAssigned {
		converted.Reason = v1beta1.ReasonAssigned
		converted.Warning = c.Reason
	}
	return converted
}

// generation returns a synthetic metadata.generation for a converted Service: a hash of the fields that affect where
// the address is placed. The Service's own generation is unsuitable, because it also changes with its ports.
func generation(eg *v1beta1.Egress, policy corev1.ServiceExternalTrafficPolicy) int64 {
	h := fnv.New64a()
	_, _ = fmt.Fprintf(h, "%s %s %s", eg.Spec.ExternalIPPool, eg.Spec.EgressIP, policy)
	return int64(h.Sum64()>>1) | 1
}

// isEgressCondition reports whether the Service condition c has the type IPAllocated, IPAssigned or Node/NAME. Towtank
// writes these conditions for a Service that takes its address from an ExternalIPPool.
func isEgressCondition(c metav1.Condition) bool {
	return c.Type == string(v1beta1.IPAllocated) || c.Type == string(v1beta1.IPAssigned) ||
		strings.HasPrefix(c.Type, v1beta1.NodeCondition)
}

// IsGiven reports whether the Service has been allocated an address from an ExternalIPPool.
func IsGiven(svc *corev1.Service) bool {
	eg := Egress(svc, Agent)
	return eg != nil && eg.Spec.EgressIP != ""
}

// isAllocated reports whether the condition IPAllocated is true among the given conditions of a Service. If it is not,
// any address in the Service's status comes from another load balancer.
func isAllocated(conditions []metav1.Condition) bool {
	return slices.ContainsFunc(conditions, func(c metav1.Condition) bool {
		return c.Type == string(v1beta1.IPAllocated) && c.Status == metav1.ConditionTrue
	})
}

// setStatus copies the address of the Egress eg, the node that holds the address, and the conditions into the status of
// the Service svc. It keeps other controllers' conditions. It also keeps another load balancer's address until an
// ExternalIPPool has allocated one.
func setStatus(svc *corev1.Service, eg *v1beta1.Egress) {
	st := &svc.Status
	if isAllocated(st.Conditions) {
		st.LoadBalancer.Ingress = nil
	}
	st.Conditions = slices.DeleteFunc(st.Conditions, isEgressCondition)
	for _, c := range eg.Status.Conditions {
		st.Conditions = append(st.Conditions, metav1.Condition{
			Type: string(c.Type), Status: metav1.ConditionStatus(c.Status), Reason: cmp.Or(c.Warning, c.Reason),
			Message: c.Message, LastTransitionTime: c.LastTransitionTime,
		})
	}
	if eg.Spec.EgressIP != "" && isAllocated(st.Conditions) {
		ingress := corev1.LoadBalancerIngress{IP: eg.Spec.EgressIP, Hostname: Hostname(eg.Status.EgressNode)}
		st.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{ingress}
	}
}

// addressPrefix is prepended to a node name that is an IP address, because the API server rejects an IP address as an
// ingress hostname.
const addressPrefix = "node-"

// Hostname returns the value of status.loadBalancer.ingress[0].hostname for a Service whose address is held by the
// named node. The value is the node's name, with the prefix "node-" if that name is an IP address.
func Hostname(node string) string {
	if _, err := boundary.ParseAddr(node); err == nil {
		return addressPrefix + node
	}
	return node
}

// nodeOf returns the node name for an ingress hostname. It is the inverse of Hostname.
func nodeOf(hostname string) string {
	if node := strings.TrimPrefix(hostname, addressPrefix); Hostname(node) == hostname {
		return node
	}
	return hostname
}

// Cluster wraps a boundary.Cluster. For an Egress that was converted from a Service, it redirects status updates, reads
// and Events to that Service.
type Cluster struct {
	boundary.Cluster
	By Reader
}

// UpdateStatus writes the status of o, or of its Service if o is an Egress that was converted from one.
func (c Cluster) UpdateStatus(o runtime.Object, done func(runtime.Object, error)) {
	if eg, ok := o.(*v1beta1.Egress); ok && IsService(eg) {
		c.updateServiceStatus(eg, done)
		return
	}
	c.Cluster.UpdateStatus(o, done)
}

// updateServiceStatus writes the status of the Egress eg to the Service from which eg was converted. It reads the
// Service first, because a status update also replaces labels and annotations. If the Service has changed since the
// conversion, done receives a conflict error.
func (c Cluster) updateServiceStatus(eg *v1beta1.Egress, done func(runtime.Object, error)) {
	_, name, _ := strings.Cut(eg.Name, "/")
	c.Cluster.Get(boundary.KindService, eg.Namespace, name, func(o runtime.Object, err error) {
		svc, ok := o.(*corev1.Service)
		if err != nil || !ok {
			done(nil, err)
			return
		}
		if svc.UID != eg.UID || svc.ResourceVersion != eg.ResourceVersion {
			done(nil, apierrors.NewConflict(corev1.Resource("services"), name,
				fmt.Errorf("the Service has resourceVersion %s, expected %s", svc.ResourceVersion, eg.ResourceVersion)))
			return
		}
		next := svc.DeepCopy()
		setStatus(next, eg)
		c.Cluster.UpdateStatus(next, c.convertReply(done))
	})
}

// Get reads an object. For an Egress named NAMESPACE/NAME, it reads that Service and converts it.
func (c Cluster) Get(kind, namespace, name string, done func(runtime.Object, error)) {
	if ns, service, ok := strings.Cut(name, "/"); ok && kind == boundary.KindEgress {
		c.Cluster.Get(boundary.KindService, ns, service, c.convertReply(done))
		return
	}
	c.Cluster.Get(kind, namespace, name, done)
}

// convertReply returns a callback that converts a Service from the API server to an Egress, and passes the Egress to
// done. If the function Egress returns nil, because the Service does not use an ExternalIPPool, done receives a
// NotFound error.
func (c Cluster) convertReply(done func(runtime.Object, error)) func(runtime.Object, error) {
	return func(o runtime.Object, err error) {
		svc, ok := o.(*corev1.Service)
		if err != nil || !ok {
			done(nil, err)
			return
		}
		if eg := Egress(svc, c.By); eg != nil {
			done(eg, nil)
			return
		}
		done(nil, apierrors.NewNotFound(corev1.Resource("services"), svc.Name))
	}
}

// Record writes an Event. An Event for an Egress named NAMESPACE/NAME goes to that Service.
func (c Cluster) Record(ref boundary.Ref, eventType, reason, message string) {
	if ns, name, ok := strings.Cut(ref.Name, "/"); ok && ref.Kind == boundary.KindEgress {
		ref = boundary.Ref{Kind: boundary.KindService, Namespace: ns, Name: name}
	}
	c.Cluster.Record(ref, eventType, reason, message)
}
