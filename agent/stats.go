package agent

import (
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/unit"
)

// Stats has the loop's counters, for metrics and benchmarks. The maps belong to the loop, so callers must not modify
// them.
type Stats struct {
	Turns, Renders, Changes, Ops uint64
	// how often each unit was marked dirty since CountDirty; nil before that call
	DirtyTimes map[string]int
	Refusals   map[string]uint64 // quarantines, by kind of unit
	Audits     uint64            // completed dumps of the node
	Repairs    uint64            // objects that a dump found changed or removed by another program
	Orphans    uint64            // objects released for deletion because no unit wants them
	// ChangeTime measures the time from sending a Change until its last stage is acknowledged. UnitTime measures, by
	// kind, the time from marking a unit dirty until it is realised.
	ChangeTime Histogram
	UnitTime   map[string]*Histogram
	// ServiceChanges and EndpointChanges count the watch events for Services and EndpointSlices. ServiceTime is the
	// UnitTime of Service ports. All three are keyed by IP family.
	ServiceChanges, EndpointChanges map[corev1.IPFamily]uint64
	ServiceTime                     map[corev1.IPFamily]*Histogram
}

// countChange counts ev for the metrics if it is a watch event for a Service or an EndpointSlice.
func (l *Loop) countChange(ev any, old runtime.Object) {
	e, ok := ev.(boundary.ObjectEvent)
	if !ok {
		return
	}
	if e.Object != nil {
		old = e.Object // for a deletion, use the previous version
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

// observeUnitTime records in the metrics how long an update of the named unit, such as a Service port, has taken. The
// time runs from the change of the unit's inputs until the node has acknowledged all its objects.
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
		l.dirtySince[name] = now // it is dirty again, so start the next measurement
	}
}

// Stats returns the loop's current counters.
func (l *Loop) Stats() Stats { return l.stats }

// CountDirty starts counting how often each unit, such as a Service port, is queued to have its flows recomputed. It
// resets Stats.DirtyTimes, which holds the counts.
func (l *Loop) CountDirty() { l.stats.DirtyTimes = map[string]int{} }
