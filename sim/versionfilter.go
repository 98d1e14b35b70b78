package sim

import (
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/sim/belief"
	"towtank/sim/kube"
)

// versionFilters tracks the versions of the Pods and Namespaces that a process has received, to recognise stale ones.
// These kinds come from API Get calls as well as from a watch, so a stale version can arrive after a newer one.
type versionFilters struct{ pods, namespaces belief.Record }

// of returns the version tracker for kind k, which is Pod or Namespace. It returns nil for other kinds, because they
// come from a single watch and so arrive in order.
func (b *versionFilters) of(k kube.Kind) *belief.Record {
	switch k {
	case kube.KindPod:
		return &b.pods
	case kube.KindNamespace:
		return &b.namespaces
	}
	return nil
}

// recordWatchEvent adds a watch event to p.received, the simulator's record of the process's input. It skips a stale
// version of a Pod or a Namespace. Call it before the process receives the event.
func (p *proc) recordWatchEvent(k kube.Kind, e kube.Event) {
	if r := p.filters.of(k); r != nil && !r.Watched(e) {
		return
	}
	if e.Type == kube.Deleted {
		e.Object = nil
	}
	p.record(boundary.ObjectEvent{Kind: string(k), Key: e.Key, Object: e.Object})
}

// recordListEnd is called before the process learns that a list of kind k is complete, at the given resourceVersion. It
// removes the objects that the list shows to be gone from p.received, the simulator's record of the process's input.
// Only Pods and Namespaces are affected.
func (p *proc) recordListEnd(k kube.Kind, version uint64) {
	r := p.filters.of(k)
	if r == nil {
		return
	}
	for _, key := range r.Listed(version) {
		p.record(boundary.ObjectEvent{Kind: string(k), Key: key})
	}
}

// recordLiveRead is called before the process receives object o from an API Get. It adds o to p.received, the
// simulator's record of the process's input. It does so only for an agent, and only if o is a Namespace or a Pod of
// this node, and is not stale.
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

// record calls World.BeforeTold, and applies event ev to p.received, the simulator's record of the process's input.
func (p *proc) record(ev any) {
	p.callBeforeTold(ev)
	p.received.apply(ev)
}

func (p *proc) callBeforeTold(ev any) {
	if w := p.node.world; w.BeforeTold != nil {
		w.BeforeTold(p.node, ev)
	}
}
