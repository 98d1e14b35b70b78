package sim

import (
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/internal/belief"
	"towtank/sim/kube"
)

// versionFilters orders what a process receives about the kinds that come from live reads as well as from a watch.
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

// recordWatchEvent records an event of a watch, which the process gets next.
func (p *proc) recordWatchEvent(k kube.Kind, e kube.Event) {
	if r := p.filters.of(k); r != nil && !r.Watched(e) {
		return
	}
	if e.Type == kube.Deleted {
		e.Object = nil
	}
	p.record(boundary.ObjectEvent{Kind: string(k), Key: e.Key, Object: e.Object})
}

// recordListEnd records the end of a list, which the process gets next.
func (p *proc) recordListEnd(k kube.Kind, version uint64) {
	r := p.filters.of(k)
	if r == nil {
		return
	}
	for _, key := range r.Listed(version) {
		p.record(boundary.ObjectEvent{Kind: string(k), Key: key})
	}
}

// recordLiveRead records the answer to a live read, which the process gets next.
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

// record notes what the process has to believe from now on.
func (p *proc) record(ev any) {
	p.callBeforeTold(ev)
	p.received.apply(ev)
}

func (p *proc) callBeforeTold(ev any) {
	if w := p.node.world; w.BeforeTold != nil {
		w.BeforeTold(p.node, ev)
	}
}
