package expect

import (
	"slices"

	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
)

// A "deny" expectation applies to every connection that it matches. An "allow" expectation accepts every connection
// that it matches, but requires only those that exist according to the input, or that it names explicitly. This file
// decides which connections are required.

// CanFailAt reports whether the connections to the target port l can violate the expectation e. The caller must have
// checked that e matches l. The result is true for every verb but "allow". An "allow" need not hold at every port that
// it matches:
//
//   - An "allow" without a port skips the ports that have l.Optional set, unless it has the exact name of a workload
//     that declares no ports.
//   - An "allow" with a port range applies to the whole range, but only at workloads that use some port in the range.
//   - An "allow" skips a workload if requiresWorkload returns false for it, and an outside network if requiresRegion
//     does.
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

// requiresWorkload reports whether an "allow" expectation fails if the connections of workload w do not work. The
// pattern p is the client or target of that expectation. The caller must have checked that p matches w.
//
// The result is true if the manifests contain Pods of w, or if p is the exact name of w. It is also true if p matches
// the name of w with a wildcard, except in these cases:
//
//   - w is only a placeholder for Pods that the manifests lack, and is not simulated (IsAbsent).
//   - w has no replicas (IsIdle), and Towtank 0.3.0 or earlier wrote the expectations file.
func (p Pattern) requiresWorkload(w *model.Workload) bool {
	return w.Assumed == nil || p.Name == w.Name ||
		(p.MatchesWorkloadName(w) && !w.IsAbsent() && !(w.IsIdle() && p.sampled))
}

// requiresRegion reports whether an "allow" expectation fails if connections to or from the outside network r do not
// work. The pattern p is the client or target of that expectation. r may be nil. The result is true unless all of these
// conditions hold:
//
//   - Towtank 0.3.0 or earlier wrote the expectations file.
//   - The simulator uses r.Addr for something else, so those versions could not test r.
//   - p does not name exactly the CIDR of r.
func (p Pattern) requiresRegion(r *model.Region) bool {
	return r == nil || !r.IsTaken || !p.sampled || p.Network == r.Network
}
