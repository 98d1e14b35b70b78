package gate

import (
	"slices"

	"towtank/internal/try/expect"
)

// In a cluster that does not enforce policies, no policy can break a connection, so a gate would accept any policy.
// Such a cluster is therefore tested a second time with enforced policies, and with the same Expectations.

// WithEnforced adds the violations that would appear if a cluster started to enforce its network policies. The
// parameter "violations" comes from the cluster as it is, and "enforced" from the same cluster with its policies
// enforced.
//
// The result is "violations", followed by the violations of "allow" expectations that only "enforced" has. Their
// messages get the prefix IfEnforced. Expectations with other verbs, such as "deny", are judged only in the cluster as
// it is.
func WithEnforced(violations, enforced []Violation) []Violation {
	for _, v := range enforced {
		if v.Verb == expect.Allow && !slices.Contains(violations, v) {
			violations = append(violations, Violation{v.Expectation, IfEnforced + ": " + v.why})
		}
	}
	return violations
}

// WithEnforcedLosses adds the lost connections that would appear if the compared clusters enforced their network
// policies. The parameter "changes" comes from comparing the clusters as they are, and "enforced" from comparing them
// with their policies enforced.
//
// Each unexpected loss that only "enforced" has is inserted into "changes" after the other unexpected losses, with
// Change.IfEnforced set.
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
