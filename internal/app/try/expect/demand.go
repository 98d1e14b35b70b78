package expect

import (
	"slices"

	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/model"
	"towtank/internal/app/try/policy"
)

// A "deny" expectation applies to every connection that it matches. An "allow" expectation accepts every connection
// that it matches, but requires only those that exist according to the input, or that it names explicitly. This file
// decides which connections are required.

// CanFailAt reports whether the connections to the target port l can violate the expectation e. The target of e must
// match l. Only an "allow" has ports that cannot violate it:
//
//   - An "allow" without a port requires only the ports that a workload declares.
//   - An "allow" with a port range requires the whole range, but only at the workloads that use some port in the range.
//   - An "allow" does not require the workloads and outside networks that requiresWorkload and requiresRegion exclude.
func (e *Expectation) CanFailAt(f *facts.Facts, l *facts.Line) bool {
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
		return e.To.HasPort(other.Port) && (!other.Undeclared || other.Admitted || (isNamed && other.Ruled))
	})
}

// Requires reports whether the "allow" expectation e demands that the given client can connect to the target port l. If
// the result is false, e accepts such connections, but does not fail without them. The caller must have checked that e
// matches the client.
func (e *Expectation) Requires(f *facts.Facts, from *model.Client, l *facts.Line) bool {
	switch {
	case e.From.Name == from.ID:
		return true
	case from.Kind == model.FromRouted && e.From.MatchesName(from.ID):
		return false // the wildcard is meant for Pods
	case from.Kind == model.FromRouted:
		// Routes to Pod IPs are unusual. They are assumed to exist if an ingress rule names a network, and the workload
		// is not exposed in any other way.
		byNetwork := func(r *policy.Rule) bool { return !r.Networks.IsEmpty() }
		return slices.ContainsFunc(l.Workload.IngressRules(), byNetwork) && !f.Exposed[l.Workload]
	case from.Workload == nil:
		return e.From.requiresRegion(from.Region)
	}
	return e.From.requiresWorkload(from.Workload)
}

// requiresWorkload reports whether an "allow" expectation demands that the connections of workload w work. The pattern
// p is the client or target of that expectation, and must match w.
//
// A workload with Pods in the input is always required. A Pod that is only assumed to exist is required if p has its
// exact name. A wildcard that matches the Pod's name is also enough, with two exceptions: a Pod that represents a whole
// class of missing Pods (IsAbsent), and, in a file of version 0.3.0 or earlier, a workload without real Pods (IsIdle).
func (p Pattern) requiresWorkload(w *model.Workload) bool {
	return w.Assumed == nil || p.Name == w.Name ||
		(p.MatchesWorkloadName(w) && !w.IsAbsent() && !(w.IsIdle() && p.sampled))
}

// requiresRegion reports whether an "allow" expectation with the pattern p demands that the connections of the outside
// network r work. The region r may be nil.
//
// The result is true except in one case: the file is from version 0.3.0 or earlier, the simulator uses the region's
// address for something else, and p is not exactly the region's network. Those versions could not test such a region.
func (p Pattern) requiresRegion(r *model.Region) bool {
	return r == nil || !r.IsTaken || !p.sampled || p.Network == r.Network
}
