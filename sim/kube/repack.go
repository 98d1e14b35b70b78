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

// repackOnePod updates the Service's EndpointSlices if exactly one Pod has changed since the previous sync. The
// parameter last is the cache from that sync, and may be nil. This is a fast path that gives the same result as pack
// without visiting the other Pods. It returns false, and writes nothing, if the caller must use pack instead.
func (p *packer) repackOnePod(last *sliceCache) bool {
	hintsDependOnAll := p.svc.Annotations[corev1.AnnotationTopologyMode] != ""
	if last == nil || len(last.changedPods) != 1 || hintsDependOnAll || !slices.Equal(last.slices, p.existing()) {
		return false
	}
	name := last.changedPods.sorted()[0]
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
		edit, simple := editFor(last.slices, family, name, wanted)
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

// editFor computes the change to a single EndpointSlice that brings the named Pod's endpoint up to date for one IP
// family. The parameter all holds the Service's existing slices. The group wanted holds only the Pod's desired
// endpoint, and is nil if the endpoint should be removed.
//
// The result simple is false if one such edit is not enough. That happens if a slice must be created or deleted, if an
// empty slice must be filled, or if the endpoint's ports, address or Pod UID have changed.
func editFor(all []*discoveryv1.EndpointSlice, family corev1.IPFamily, pod string, wanted *sliceGroup) (
	_ sliceEdit, simple bool,
) {
	var withRoom *discoveryv1.EndpointSlice
	fits := func(s *discoveryv1.EndpointSlice) bool { return apiequality.Semantic.DeepEqual(s.Ports, wanted.ports) }
	for _, s := range all {
		if s.AddressType != discoveryv1.AddressType(family) {
			continue
		}
		at := slices.IndexFunc(s.Endpoints, func(e discoveryv1.Endpoint) bool { return e.TargetRef.Name == pod })
		switch {
		case at < 0:
			if withRoom == nil && wanted != nil && len(s.Endpoints) < MaxEndpointsPerSlice && fits(s) {
				withRoom = s
			}
		case wanted == nil:
			return sliceEdit{s, slices.Delete(slices.Clone(s.Endpoints), at, at+1)}, len(s.Endpoints) > 1
		case !fits(s) || endpointID(s.Endpoints[at]) != endpointID(wanted.endpoints[0]):
			return sliceEdit{}, false
		case sameEndpoint(&s.Endpoints[at], &wanted.endpoints[0]):
			return sliceEdit{}, true
		default:
			return sliceEdit{s, slices.Concat(s.Endpoints[:at], wanted.endpoints, s.Endpoints[at+1:])}, true
		}
	}
	if withRoom == nil {
		return sliceEdit{}, wanted == nil
	}
	return sliceEdit{withRoom, slices.Concat(withRoom.Endpoints, wanted.endpoints)}, len(withRoom.Endpoints) > 0
}
