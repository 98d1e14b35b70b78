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

// CanFailAt reports whether the outcomes of l, a target port that e matches, can make e fail. An "allow" without a port
// requires only the declared ports. An "allow" with a range requires the whole range, at each workload that uses any
// port in it.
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

// Requires reports whether the "allow" expectation e, which matches the given client, requires that client's
// connections to l to work, rather than merely accepting them.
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

// requiresWorkload reports whether an "allow" expectation whose pattern p matches w requires the connections of w to
// work. Real workloads are always required, but assumed Pods only if p matches them by name.
func (p Pattern) requiresWorkload(w *model.Workload) bool {
	return w.Assumed == nil || p.Name == w.Name ||
		(p.MatchesWorkloadName(w) && !w.IsAbsent() && !(w.IsIdle() && p.sampled))
}

// requiresRegion is like requiresWorkload for the region r, which may be nil. A sampled file does not require a region
// whose address the simulator itself uses, unless p names it, because no sample could cover it.
func (p Pattern) requiresRegion(r *model.Region) bool {
	return r == nil || !r.IsTaken || !p.sampled || p.Network == r.Network
}
