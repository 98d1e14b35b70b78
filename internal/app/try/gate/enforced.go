package gate

import (
	"slices"

	"towtank/internal/app/try/expect"
)

// In a cluster that does not enforce policies, no policy can break a connection, so a gate would accept any policy.
// Such a cluster is therefore tested a second time with enforced policies, and with the same Expectations.

// WithEnforced merges the violations of two runs. The first list comes from the cluster as it is, and the second from
// the same cluster with its policies enforced. The result is the first list, followed by the violations of "allow"
// expectations that only the second list has. Their messages get the prefix IfEnforced. Expectations with other verbs,
// such as "deny", are judged only in the cluster as it is.
func WithEnforced(violations, enforced []Violation) []Violation {
	for _, v := range enforced {
		if v.Verb == expect.Allow && !slices.Contains(violations, v) {
			violations = append(violations, Violation{v.Expectation, IfEnforced + ": " + v.why})
		}
	}
	return violations
}

// WithEnforcedLosses merges the changes of two comparisons. The first list comes from the clusters as they are, and the
// second from the same clusters with their policies enforced. An unexpected loss that only the second list has is
// inserted after the other losses, with Change.IfEnforced set.
func WithEnforcedLosses(changes, enforced []Change) []Change {
	type connection struct{ from, line, to string }
	known := map[connection]bool{}
	losses := 0
	for _, change := range changes {
		if change.fails() {
			losses++
			for _, from := range change.From {
				known[connection{from, change.Line.ID, change.To}] = true
			}
		}
	}
	var added []Change
	for _, change := range enforced {
		isNew := func(from string) bool { return !known[connection{from, change.Line.ID, change.To}] }
		if change.fails() && slices.ContainsFunc(change.From, isNew) {
			change.IfEnforced = true
			added = append(added, change)
		}
	}
	return slices.Insert(changes, losses, added...) // losses are sorted first
}
