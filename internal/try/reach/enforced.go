package reach

import (
	"slices"

	"towtank/internal/ground/plain"
)

// In a cluster that does not enforce policies, no policy can break a connection, so a gate would accept any policy.
// Such a cluster is therefore tested a second time with enforced policies. This file adds the failures of the second
// test to the result of the first. Both tests must use the same Expectations.

// ifEnforced marks the failures of the second test in the output.
const ifEnforced = "if policies were enforced"

// AddEnforced adds the allow lines that the same input does not meet with enforced policies, and returns their
// findings. It ignores deny lines, which must hold in the cluster as it is.
func (t *Table) AddEnforced(enforced *Table) (added []Finding) {
	known := map[violation]bool{}
	for _, v := range t.violations {
		known[v] = true
	}
	for _, v := range enforced.violations {
		if v.verb == allow && !known[v] {
			v.ifEnforced = true
			added = append(added, t.addViolation(v))
		}
	}
	return added
}

// AddEnforced adds the losses and the unmet allow lines of the same comparison with enforced policies.
func (c *Changes) AddEnforced(enforced *Changes) {
	c.Findings = append(c.Findings, c.table.AddEnforced(enforced.table)...)
	c.Unmet = c.table.Unmet

	type connection struct{ from, line, to string }
	known, losses := map[connection]bool{}, 0
	for _, change := range c.Changes {
		if change.fails() {
			losses++
			for _, from := range change.From {
				known[connection{from, change.line.id, change.To}] = true
			}
		}
	}
	var added []Change
	for _, change := range enforced.Changes {
		isNew := func(from string) bool { return !known[connection{from, change.line.id, change.To}] }
		if !change.fails() || !slices.ContainsFunc(change.From, isNew) {
			continue
		}
		change.IfEnforced = true
		if !change.echo {
			change.finding.Text = plain.Line(change.sentences())
			c.Findings = append(c.Findings, change.finding)
		}
		added = append(added, change)
	}
	c.Changes = slices.Insert(c.Changes, losses, added...) // losses are sorted first
	c.OK = c.OK && len(c.Unmet) == 0 && len(added) == 0
}
