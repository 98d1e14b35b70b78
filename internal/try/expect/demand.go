package expect

import (
	"slices"

	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
)

// A deny line is about all that it matches. An allow line accepts all that it matches, but demands only the connections
// that exist according to the input, or that it names. This file says which those are.

// Judges reports whether the outcomes of a line, which the expectation is about, can fail it. An allow line without a
// port demands the declared ports. One with a range demands all of it, at each workload that uses any of its ports.
func (e *Expectation) Judges(f *facts.Facts, l *facts.Line) bool {
	w := l.Workload
	if e.Verb != Allow {
		return true
	}
	if w == nil {
		return e.To.requiresRegion(l.Region)
	}
	isNamed := e.To.Name == w.Name
	hasPort := e.To.Port.Protocol != ""
	switch {
	case w.Assumed != nil && !e.To.requiresWorkload(w):
		return false
	case !l.Optional && (!l.Undeclared || !hasPort):
		return true
	case !hasPort:
		return isNamed && !slices.ContainsFunc(f.LinesOf[w], func(other *facts.Line) bool { return !other.Undeclared })
	}
	return slices.ContainsFunc(f.LinesOf[w], func(other *facts.Line) bool {
		return e.To.HasPort(other.Port) && (!other.Undeclared || other.Admitted || isNamed && other.Ruled)
	})
}

// Demands reports whether an allow line that matches a client needs its connections to the target of a line.
func (e *Expectation) Demands(f *facts.Facts, from *model.Client, l *facts.Line) bool {
	switch {
	case e.From.Name == from.ID:
		return true
	case from.Kind == model.FromRouted && e.From.Names(from.ID):
		return false // the wildcard is meant for Pods
	case from.Kind == model.FromRouted:
		// Routes to Pods are unusual. They are taken to exist if a rule names a network that has no other way in.
		byNetwork := func(r *policy.Rule) bool { return !r.Networks.IsEmpty() }
		return slices.ContainsFunc(l.Workload.IngressRules(), byNetwork) && !f.Exposed[l.Workload]
	case from.Workload == nil:
		return e.From.requiresRegion(from.Region)
	}
	return e.From.requiresWorkload(from.Workload)
}

// requiresWorkload reports whether an allow line that matches a workload demands its connections.
func (p Pattern) requiresWorkload(w *model.Workload) bool {
	return w.Assumed == nil || p.Name == w.Name || (p.Lists(w) && !w.IsAbsent() && !(w.IsIdle() && p.sampled))
}

// requiresRegion is needs for a region, which may be nil. No sample could show the networks that the simulator uses.
func (p Pattern) requiresRegion(r *model.Region) bool {
	return r == nil || !r.IsTaken || !p.sampled || p.Network == r.Network
}
