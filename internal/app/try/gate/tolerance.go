package gate

import (
	"strings"

	"towtank/internal/app/try/bitset"
	"towtank/internal/app/try/expect"
	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/model"
)

// toleratedClients returns the subset of clients whose open connections to l cause only a warning, and not a violation
// of the "deny" expectation e. If e has no port, a client that may use a declared port of the target is tolerated on
// its undeclared ports. The wildcards of a sampled file also tolerate connections that sampling could not have shown.
func (c *checker) toleratedClients(e *expect.Expectation, l *facts.Line, o *facts.Outcome,
	clients bitset.Set) bitset.Set {
	if e.Verb != expect.Deny {
		return nil
	}
	var out bitset.Set
	hasPort := e.To.Port.Protocol != ""
	if l.Undeclared && !hasPort {
		out = clients.And(c.accepted[l.Workload])
	}
	if !c.Expect.Sampled {
		return out
	}
	// The last line of a sampled file was generated, not chosen by the user, so it also tolerates a port that only a
	// policy names.
	isTargetNew := !hasPort && (isUnsampledTarget(l, o) || (l.Undeclared && e.To.Name == model.Anything))
	isWildcard := strings.HasSuffix(e.From.Name, model.Anything)
	for i := range clients.All() {
		if isTargetNew || (isWildcard && isUnsampledClient(c.Clients[i])) {
			out.Add(i)
		}
	}
	return out
}

// isUnsampledTarget reports whether l is a target that a sampled file (see Expectations.Sampled) could not have
// covered. An undeclared port that the target's own policies certainly open is not such a target.
func isUnsampledTarget(l *facts.Line, o *facts.Outcome) bool {
	if l.Undeclared && (!l.Workload.HasIngressPolicy() || l.Workload.IsAbsent() || o.Doubtful()) {
		return true
	}
	return l.Workload.IsIdle() || (l.Region != nil && l.Region.IsTaken) || (l.Kind == facts.ToAPIServer && o.Doubtful())
}

// isUnsampledClient reports whether a client is one that a sampled file could not have covered. The class of Pods in
// any other namespace is not such a client.
func isUnsampledClient(from *model.Client) bool {
	if from.Kind == model.FromAbsent {
		return !from.Workload.Assumed.Class.InAnyNamespace()
	}
	return from.Kind == model.FromRouted || from.Workload.IsIdle() || (from.Region != nil && from.Region.IsTaken)
}
