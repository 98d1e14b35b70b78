package agent

import (
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/internal/plugin/unit"
)

// Stats counts what the loop did, for metrics and benchmarks. The maps are the loop's own: callers only read them.
type Stats struct {
	Turns, Renders, Changes, Ops uint64
	DirtyTimes                   map[string]int    // since the last call of CountDirty; nil before the first
	Refusals                     map[string]uint64 // of units, by kind
	Audits                       uint64            // how often the node was read
	Repairs                      uint64            // objects that somebody else had changed or removed, found by audits
	Orphans                      uint64            // objects that were deleted because nobody wants them
	// ChangeTime is from when a Change is sent off until its last stage is answered; UnitTime by kind from when
	// a unit is marked dirty until everything that it wants is there.
	ChangeTime Histogram
	UnitTime   map[string]*Histogram
	// ServiceChanges and EndpointChanges are what the API told of Services and EndpointSlices, ServiceTime is the
	// UnitTime of Service ports; each by IP family.
	ServiceChanges, EndpointChanges map[corev1.IPFamily]uint64
	ServiceTime                     map[corev1.IPFamily]*Histogram
}

// countChange counts, for the metrics, what the API tells of Services and their endpoints.
func (l *Loop) countChange(ev any, old runtime.Object) {
	e, ok := ev.(boundary.ObjectEvent)
	if !ok {
		return
	}
	if e.Object != nil {
		old = e.Object // else it is gone
	}
	switch o := old.(type) {
	case *corev1.Service:
		for _, family := range o.Spec.IPFamilies {
			l.stats.ServiceChanges[family]++
		}
	case *discoveryv1.EndpointSlice:
		if o.AddressType != discoveryv1.AddressTypeFQDN {
			l.stats.EndpointChanges[corev1.IPFamily(o.AddressType)]++
		}
	}
}

// observeUnitTime notes, for the metrics, how long a unit that is realised now has taken since it became dirty.
func (l *Loop) observeUnitTime(name string) {
	began, ok := l.dirtySince[name]
	if !ok {
		return
	}
	k, key := unit.Split(name)
	kind := k.Name
	h := l.stats.UnitTime[kind]
	if h == nil {
		h = &Histogram{}
		l.stats.UnitTime[kind] = h
	}
	now := l.seams.Clock.Now()
	h.Observe(now.Sub(began))
	if k.V6 != nil {
		family := corev1.IPv4Protocol
		if k.V6(key) {
			family = corev1.IPv6Protocol
		}
		l.stats.ServiceTime[family].Observe(now.Sub(began))
	}
	delete(l.dirtySince, name)
	if l.dirty[name] {
		l.dirtySince[name] = now // for what it wants next
	}
}

// Stats returns what was counted so far.
func (l *Loop) Stats() Stats { return l.stats }

// CountDirty begins a new count of how often units are dirty.
func (l *Loop) CountDirty() { l.stats.DirtyTimes = map[string]int{} }
