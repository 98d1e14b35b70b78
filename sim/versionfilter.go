package sim

import (
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/internal/sim/belief"
	"towtank/sim/kube"
)

// versionFilters orders the Pods and Namespaces that a process receives. These kinds come from live reads as well as
// from a watch, so a stale version can arrive after a newer one.
type versionFilters struct{ pods, namespaces belief.Record }

// of returns the record of a kind, or nil for a kind that comes from one watch alone, and therefore in order.
func (b *versionFilters) of(k kube.Kind) *belief.Record {
	switch k {
	case kube.KindPod:
		return &b.pods
	case kube.KindNamespace:
		return &b.namespaces
	}
	return nil
}

// recordWatchEvent records a watch event that the process is about to receive, unless the event is stale.
func (p *proc) recordWatchEvent(k kube.Kind, e kube.Event) {
	if r := p.filters.of(k); r != nil && !r.Watched(e) {
		return
	}
	if e.Type == kube.Deleted {
		e.Object = nil
	}
	p.record(boundary.ObjectEvent{Kind: string(k), Key: e.Key, Object: e.Object})
}

// recordListEnd is called before the process receives the end of a list of kind k. It records the deletion of each
// object that the list shows to be gone.
func (p *proc) recordListEnd(k kube.Kind, version uint64) {
	r := p.filters.of(k)
	if r == nil {
		return
	}
	for _, key := range r.Listed(version) {
		p.record(boundary.ObjectEvent{Kind: string(k), Key: key})
	}
}

// recordLiveRead records the result of an API Get that the process is about to receive. Only a Namespace or a Pod of
// this node is recorded, and only if it is not stale.
func (p *proc) recordLiveRead(o runtime.Object) {
	p.callBeforeTold(o)
	if p.loop == nil {
		return
	}
	switch o := o.(type) {
	case *corev1.Pod:
		if key := o.Namespace + "/" + o.Name; o.Spec.NodeName == p.node.name && p.filters.pods.Read(key, o) {
			p.record(boundary.ObjectEvent{Kind: boundary.KindPod, Key: key, Object: o})
		}
	case *corev1.Namespace:
		if p.filters.namespaces.Read(o.Name, o) {
			p.record(boundary.ObjectEvent{Kind: boundary.KindNamespace, Key: o.Name, Object: o})
		}
	}
}

// record calls World.BeforeTold, and applies ev to the simulator's record of the state that the process has received.
func (p *proc) record(ev any) {
	p.callBeforeTold(ev)
	p.received.apply(ev)
}

func (p *proc) callBeforeTold(ev any) {
	if w := p.node.world; w.BeforeTold != nil {
		w.BeforeTold(p.node, ev)
	}
}
