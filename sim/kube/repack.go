package kube

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
)

// sliceCache holds the EndpointSlices of a large Service as of its last sync, so that repackOnePod can update them
// incrementally.
type sliceCache struct {
	slices []*discoveryv1.EndpointSlice
	// changedPods holds the names of the Pods that have changed since that sync.
	changedPods set
}

// repackOnePod updates the Service's EndpointSlices if exactly one Pod has changed since the previous sync. The cache
// comes from that sync, and may be nil. repackOnePod is a fast path that gives the same result as the method pack,
// without visiting the other Pods. If the fast path does not apply, it writes nothing and returns false, and the caller
// must call pack.
func (p *packer) repackOnePod(cache *sliceCache) bool {
	hintsDependOnAll := p.svc.Annotations[corev1.AnnotationTopologyMode] != ""
	if cache == nil || len(cache.changedPods) != 1 || hintsDependOnAll || !slices.Equal(cache.slices, p.existing()) {
		return false
	}
	name := cache.changedPods.sorted()[0]
	one := *p
	if pod, ok := get[*corev1.Pod](p.c, KindPod, p.svc.Namespace+"/"+name); ok && isEndpointOf(p.svc, pod) {
		one.addPods([]*corev1.Pod{pod})
	}
	var edits []sliceEdit
	for _, family := range p.svc.Spec.IPFamilies {
		var wanted *sliceGroup
		if i := slices.IndexFunc(one.groups, func(g *sliceGroup) bool { return g.family == family }); i >= 0 {
			wanted = one.groups[i]
		}
		edit, simple := editFor(cache.slices, family, name, wanted)
		if !simple {
			return false
		}
		if edit.slice != nil {
			edits = append(edits, edit)
		}
	}
	for _, e := range edits {
		p.write(e.slice, &sliceGroup{family: corev1.IPFamily(e.slice.AddressType), ports: e.slice.Ports}, e.endpoints)
	}
	return true
}

// sliceEdit holds the new list of endpoints for an existing EndpointSlice. The zero value means no change.
type sliceEdit struct {
	slice     *discoveryv1.EndpointSlice
	endpoints []discoveryv1.Endpoint
}

// editFor computes the change to a single EndpointSlice that brings the endpoint of the Pod podName up to date for one
// IP family. svcSlices are the Service's existing EndpointSlices. podGroup holds only the Pod's desired endpoint, and
// is nil if the endpoint should be removed.
//
// editFor returns false if one such edit is not enough. That happens if a slice must be created or deleted, if an empty
// slice must be filled, or if the endpoint's ports, address or Pod UID have changed.
func editFor(svcSlices []*discoveryv1.EndpointSlice, family corev1.IPFamily, podName string, podGroup *sliceGroup) (
	_ sliceEdit, ok bool,
) {
	var withRoom *discoveryv1.EndpointSlice
	fits := func(s *discoveryv1.EndpointSlice) bool {
		return apiequality.Semantic.DeepEqual(s.Ports, podGroup.ports)
	}
	for _, s := range svcSlices {
		if s.AddressType != discoveryv1.AddressType(family) {
			continue
		}
		at := slices.IndexFunc(s.Endpoints, func(e discoveryv1.Endpoint) bool { return e.TargetRef.Name == podName })
		switch {
		case at < 0:
			if withRoom == nil && podGroup != nil && len(s.Endpoints) < MaxEndpointsPerSlice && fits(s) {
				withRoom = s
			}
		case podGroup == nil:
			return sliceEdit{s, slices.Delete(slices.Clone(s.Endpoints), at, at+1)}, len(s.Endpoints) > 1
		case !fits(s) || endpointID(s.Endpoints[at]) != endpointID(podGroup.endpoints[0]):
			return sliceEdit{}, false
		case sameEndpoint(&s.Endpoints[at], &podGroup.endpoints[0]):
			return sliceEdit{}, true
		default:
			return sliceEdit{s, slices.Concat(s.Endpoints[:at], podGroup.endpoints, s.Endpoints[at+1:])}, true
		}
	}
	if withRoom == nil {
		return sliceEdit{}, podGroup == nil
	}
	return sliceEdit{withRoom, slices.Concat(withRoom.Endpoints, podGroup.endpoints)}, len(withRoom.Endpoints) > 0
}
