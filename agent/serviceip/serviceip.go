// Package serviceip gives Services of type LoadBalancer addresses from ExternalIPPools, by what gives Egresses theirs.
// To the controller and the agents such a Service is an Egress that applies to no Pod: its address is allocated, held,
// announced and moved like any other. Here is the translation, both ways:
//
//	Service                                                Egress
//	annotation service.antrea.io/external-ip-pool          spec.externalIPPool
//	spec.loadBalancerIP, status.loadBalancer.ingress[0].ip spec.egressIP
//	status.loadBalancer.ingress[0].hostname                status.egressNode
//	status.conditions                                      status.conditions
package serviceip

import (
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

// PoolAnnotation names the pool that a Service wants an address from; the name is Antrea's.
const PoolAnnotation = "service.antrea.io/external-ip-pool"

// Reader says who looks at a Service.
type Reader int

// The controller sees the address that a Service asks for, and what one has that asks for none any more. Agents see the
// address that it was given.
const (
	Agent Reader = iota
	Controller
)

// IsService reports whether an Egress stands for a Service. Egresses themselves have no Namespace.
func IsService(eg *v1beta1.Egress) bool { return eg.Namespace != "" }

// Egress returns the Egress that stands for a Service, named NAMESPACE/NAME; nil if the Service has nothing to do with
// pools.
func Egress(svc *corev1.Service, by Reader) *v1beta1.Egress {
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
			eg.Status.Conditions = append(eg.Status.Conditions, v1beta1.EgressCondition{
				Type: v1beta1.EgressConditionType(c.Type), Status: corev1.ConditionStatus(c.Status), Reason: c.Reason,
				Message: c.Message, LastTransitionTime: c.LastTransitionTime,
			})
		}
	}
	if pool == "" && (by == Agent || len(eg.Status.Conditions) == 0) {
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
	if want := svc.Spec.LoadBalancerIP; by == Controller && want != "" && want != eg.Spec.EgressIP {
		// What is said of the address that it has does not hold for the one that it asks for.
		eg.Spec.EgressIP, eg.Status.EgressNode, eg.Status.EgressIP = want, "", ""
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

// generation is another one if anything differs that decides where the address is to be: that of a Service differs with
// every port.
func generation(eg *v1beta1.Egress, policy corev1.ServiceExternalTrafficPolicy) int64 {
	h := fnv.New64a()
	_, _ = fmt.Fprintf(h, "%s %s %s", eg.Spec.ExternalIPPool, eg.Spec.EgressIP, policy)
	return int64(h.Sum64()>>1) | 1
}

// isEgressCondition reports whether a condition of a Service is one that an Egress has.
func isEgressCondition(c metav1.Condition) bool {
	return c.Type == string(v1beta1.IPAllocated) || c.Type == string(v1beta1.IPAssigned) ||
		strings.HasPrefix(c.Type, v1beta1.NodeCondition)
}

// IsGiven reports whether a Service has an address from a pool.
func IsGiven(svc *corev1.Service) bool {
	eg := Egress(svc, Agent)
	return eg != nil && eg.Spec.EgressIP != ""
}

// isAllocated reports whether a pool gave a Service its address. Without the condition another load balancer did.
func isAllocated(conditions []metav1.Condition) bool {
	return slices.ContainsFunc(conditions, func(c metav1.Condition) bool {
		return c.Type == string(v1beta1.IPAllocated) && c.Status == metav1.ConditionTrue
	})
}

// setStatus writes what an Egress says into the status of its Service. The address of another load balancer stays until
// a pool gives one.
func setStatus(svc *corev1.Service, eg *v1beta1.Egress) {
	st := &svc.Status
	if isAllocated(st.Conditions) {
		st.LoadBalancer.Ingress = nil
	}
	st.Conditions = slices.DeleteFunc(st.Conditions, isEgressCondition)
	for _, c := range eg.Status.Conditions {
		st.Conditions = append(st.Conditions, metav1.Condition{
			Type: string(c.Type), Status: metav1.ConditionStatus(c.Status), Reason: c.Reason, Message: c.Message,
			LastTransitionTime: c.LastTransitionTime,
		})
	}
	if eg.Spec.EgressIP != "" && isAllocated(st.Conditions) {
		st.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: eg.Spec.EgressIP, Hostname: Hostname(eg.Status.EgressNode)}}
	}
}

// addressPrefix stands before the name of a node that is an IP address: the API server takes none as a hostname.
const addressPrefix = "node-"

// Hostname returns what the status of a Service says of the node that holds its address.
func Hostname(node string) string {
	if _, err := boundary.ParseAddr(node); err == nil {
		return addressPrefix + node
	}
	return node
}

// nodeOf is the opposite of Hostname.
func nodeOf(hostname string) string {
	if node := strings.TrimPrefix(hostname, addressPrefix); Hostname(node) == hostname {
		return node
	}
	return hostname
}

// Cluster is a boundary.Cluster that writes, reads and speaks of the Service where an Egress stands for one.
type Cluster struct {
	boundary.Cluster
	By Reader
}

func (c Cluster) UpdateStatus(o runtime.Object, done func(runtime.Object, error)) {
	if eg, ok := o.(*v1beta1.Egress); ok && IsService(eg) {
		c.updateServiceStatus(eg, done)
		return
	}
	c.Cluster.UpdateStatus(o, done)
}

// updateServiceStatus writes the status of a Service. It reads the Service before: an update of the status takes labels and
// annotations, too.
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
				fmt.Errorf("it is at version %s, not %s", svc.ResourceVersion, eg.ResourceVersion)))
			return
		}
		next := svc.DeepCopy()
		setStatus(next, eg)
		c.Cluster.UpdateStatus(next, c.convertReply(done))
	})
}

func (c Cluster) Get(kind, namespace, name string, done func(runtime.Object, error)) {
	if ns, service, ok := strings.Cut(name, "/"); ok && kind == boundary.KindEgress {
		c.Cluster.Get(boundary.KindService, ns, service, c.convertReply(done))
		return
	}
	c.Cluster.Get(kind, namespace, name, done)
}

// convertReply hands on the Egress that stands for a Service. There is none if the Service asks for no address any more.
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

func (c Cluster) Record(ref boundary.Ref, eventType, reason, message string) {
	if ns, name, ok := strings.Cut(ref.Name, "/"); ok && ref.Kind == boundary.KindEgress {
		ref = boundary.Ref{Kind: boundary.KindService, Namespace: ns, Name: name}
	}
	c.Cluster.Record(ref, eventType, reason, message)
}
