package gate

import (
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
)

// toleratedClients returns those of some clients whose open connections get only a warning from a deny line. If the line has
// no port, these are the clients that may use a declared port of the target, on its other ports. The wildcards of a
// file that was written from samples also tolerate what no sample could show.
func (c *checker) toleratedClients(e *expect.Expectation, l *facts.Line, o *facts.Outcome, clients bitset.Set) bitset.Set {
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
	// The last line of such a file was not chosen by anybody, so it also tolerates a port that only a policy names.
	isTargetNew := !hasPort && (isUnsampledTarget(l, o) || (l.Undeclared && e.To.Name == model.Anything))
	isWildcard := strings.HasSuffix(e.From.Name, model.Anything)
	for i := range clients.All() {
		if isTargetNew || (isWildcard && isUnsampledClient(c.Clients[i])) {
			out.Add(i)
		}
	}
	return out
}

// isUnsampledTarget reports whether no sample could show an outcome. It excludes a port that the target's own policies
// open for certain.
func isUnsampledTarget(l *facts.Line, o *facts.Outcome) bool {
	if l.Undeclared && (!l.Workload.IsGuarded() || l.Workload.IsAbsent() || o.Doubtful()) {
		return true
	}
	return l.Workload.IsIdle() || (l.Region != nil && l.Region.IsTaken) || (l.Kind == facts.ToAPIServer && o.Doubtful())
}

// isUnsampledClient reports whether no sample came from a client. It excludes Pods that may be in any namespace.
func isUnsampledClient(from *model.Client) bool {
	if from.Kind == model.FromAbsent {
		return !from.Workload.Assumed.Class.InAnyNamespace()
	}
	return from.Kind == model.FromRouted || from.Workload.IsIdle() || (from.Region != nil && from.Region.IsTaken)
}
