package gate

import (
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
)

// toleratedClients returns those of the given clients whose violation of the expectation e is only a warning, and not
// an error. o is the outcome of their connections to the target port l. A violation is only a warning if e is a "deny",
// and one of these applies:
//
//   - e names no port, the target's Pods do not declare the port l, and another expectation lets the client use a port
//     that they do declare.
//   - Towtank 0.3.0 or earlier wrote the expectations file, and those versions did not test such a connection.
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

// isUnsampledTarget reports whether the target port l is of a kind that Towtank 0.3.0 and earlier did not test. The
// expectations files that those versions wrote cannot mention such a port. Examples are a workload without replicas,
// and an undeclared port of a workload that has no ingress policy.
//
// o is the outcome of the connections to l. It matters because those versions skipped some targets, such as the API
// server, only if the outcome was uncertain.
func isUnsampledTarget(l *facts.Line, o *facts.Outcome) bool {
	if l.Undeclared && (!l.Workload.HasIngressPolicy() || l.Workload.IsAbsent() || o.Doubtful()) {
		return true
	}
	return l.Workload.IsIdle() || (l.Region != nil && l.Region.IsTaken) || (l.Kind == facts.ToAPIServer && o.Doubtful())
}

// isUnsampledClient reports whether Towtank 0.3.0 and earlier did not test the given client, so that the expectations
// files of those versions cannot mention it. An example is a workload without Pods. The result is false for the client
// that represents the Pods of any other namespace.
func isUnsampledClient(from *model.Client) bool {
	if from.Kind == model.FromAbsent {
		return !from.Workload.Assumed.Class.InAnyNamespace()
	}
	return from.Kind == model.FromRouted || from.Workload.IsIdle() || (from.Region != nil && from.Region.IsTaken)
}
