package format

import (
	"fmt"
	"slices"

	"towtank/internal/try/lists"
	"towtank/internal/try/plan"
)

// Differences says how real nodes compare with what their agents should have written: these nodes, or else all that
// were read.
func Differences(p *plan.Plan, nodes ...string) (out []string) {
	compared := slices.DeleteFunc(slices.Clone(p.Real.Compared),
		func(n string) bool { return nodes != nil && !slices.Contains(nodes, n) })
	same := slices.Clone(compared)
	more := 0
	for i := range p.Real.Differences {
		d := &p.Real.Differences[i]
		same = slices.DeleteFunc(same, func(n string) bool { return n == d.Node })
		switch {
		case !slices.Contains(compared, d.Node):
		case len(out) == maxListedDifferences:
			more++
		case d.Simulated:
			out = append(out, d.String())
		default:
			out = append(out, d.String()+" (not simulated)")
		}
	}
	if more > 0 {
		out = append(out, fmt.Sprintf("and %d more differences", more))
	}
	if len(same) > 0 {
		out = append(out, lists.Some(same)+": no difference from what the agent should have written")
	}
	if unread := Unread(p, nodes...); unread != "" {
		out = append(out, unread)
	}
	return out
}

// Unread says which of these real nodes, or else of all, are not known; "" if all are.
func Unread(p *plan.Plan, nodes ...string) string {
	unread := slices.DeleteFunc(slices.Clone(p.Real.Unread),
		func(n string) bool { return nodes != nil && !slices.Contains(nodes, n) })
	if len(unread) == 0 {
		return ""
	}
	return lists.Some(unread) + ": not read, and taken to be as the agent should have written it; " +
		"the verdict may be wrong"
}

// maxListedDifferences is how many differences of real nodes are printed.
const maxListedDifferences = 50
