package addresses

import (
	"reflect"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/sim/kube"
	"towtank/sim/underlay"
)

// objectChanges records when the objects that concern addresses from pools have last changed. It ignores the statuses
// that agents write, so that agents cannot postpone a deadline.
type objectChanges struct {
	// placementAt is the time of the last change that can move an address.
	placementAt time.Duration
	// workloadsAt is the time of the last change of a Pod, Service, EndpointSlice, Namespace or Node.
	workloadsAt time.Duration
	// forwardingVersion counts the changes that a holder must apply in order to keep forwarding.
	forwardingVersion int

	inputsByObject map[objectKey]objectInputs
}

type objectKey struct {
	kind kube.Kind
	key  string
}

// objectInputs holds the fields of one object that decide where an address belongs, and how its holder forwards.
type objectInputs struct{ placement, forwarding any }

// record notes the event e of the API server api, which has happened at the time now.
func (c *objectChanges) record(api *kube.Cluster, e kube.Event, now time.Duration) {
	switch e.Kind {
	case kube.KindPod, kube.KindService, kube.KindEndpointSlice, kube.KindNamespace, kube.KindNode:
		c.workloadsAt = now
	}
	key := objectKey{e.Kind, e.Key}
	before := c.inputsByObject[key]
	var after objectInputs
	if e.Type != kube.Deleted {
		after = inputsOf(api, e)
	}
	if !reflect.DeepEqual(before.placement, after.placement) {
		c.placementAt = now
	}
	if !reflect.DeepEqual(before.forwarding, after.forwarding) {
		c.forwardingVersion++
	}
	if after.placement == nil && after.forwarding == nil {
		delete(c.inputsByObject, key)
		return
	}
	c.inputsByObject[key] = after
}

func inputsOf(api *kube.Cluster, e kube.Event) objectInputs {
	switch o := e.Object.(type) {
	case *corev1.Node:
		wiring := []any{o.UID, o.Spec.PodCIDRs, underlay.Addresses(o), o.Annotations[boundary.PublicKeyAnnotation],
			o.Annotations[subnetsAnnotation]}
		placement := []any{wiring, o.Labels, o.Annotations[maxIPsAnnotation], isCordoned(o), isShuttingDown(o)}
		return objectInputs{placement, wiring}
	case *v1beta1.Egress:
		spec := []any{o.UID, o.Spec}
		return objectInputs{spec, spec}
	case *v1beta1.ExternalIPPool:
		return objectInputs{o.Spec, o.Spec}
	case *v1beta1.IPPool:
		return objectInputs{forwarding: o.Status}
	case *corev1.Service:
		if ip, pool := reference.BalancerOf(o); ip.IsValid() {
			spec := []any{o.UID, ip, pool, o.Spec, o.Annotations}
			return objectInputs{spec, spec}
		}
	case *discoveryv1.EndpointSlice:
		svc, err := api.Get(kube.KindService, o.Namespace, o.Labels[discoveryv1.LabelServiceName])
		if err != nil || !history.FromPool(svc) {
			break
		}
		inputs := objectInputs{forwarding: []any{o.Endpoints, o.Ports}}
		if svc.(*corev1.Service).Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal {
			inputs.placement = o.Endpoints
		}
		return inputs
	}
	return objectInputs{}
}
