package format

import (
	"fmt"
	"slices"

	"towtank/internal/try/plan"
	"towtank/lib/lists"
)

// Differences returns lines of text that describe how the real nodes in a support bundle differ from the state that
// their agents should have written. The data comes from p.Real. It covers the given nodes, or all nodes if none is
// given.
func Differences(p *plan.Plan, nodes ...string) (out []string) {
	compared := slices.DeleteFunc(slices.Clone(p.Real.Compared),
		func(n string) bool { return nodes != nil && !slices.Contains(nodes, n) })
	same := slices.Clone(compared)
	more := 0
	for _, d := range p.Real.Detached {
		same = slices.DeleteFunc(same, func(n string) bool { return n == d.Node })
		switch {
		case !slices.Contains(compared, d.Node):
		case len(out) == maxListedDifferences:
			more++
		default:
			out = append(out, d.String())
		}
	}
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
		out = append(out, lists.Summarize(same)+": no difference from what the agent should have written")
	}
	if unread := Unread(p, nodes...); unread != "" {
		out = append(out, unread)
	}
	return out
}

// Unread returns a warning that lists the real nodes whose state could not be read, or "" if there are none. It covers
// the given nodes, or all nodes if none is given.
func Unread(p *plan.Plan, nodes ...string) string {
	unread := slices.DeleteFunc(slices.Clone(p.Real.Unread),
		func(n string) bool { return nodes != nil && !slices.Contains(nodes, n) })
	if len(unread) == 0 {
		return ""
	}
	return lists.Summarize(unread) + ": not read, and taken to be as the agent should have written it; " +
		"the verdict may be wrong"
}

// maxListedDifferences limits how many differences between real nodes and their expected state the function Differences
// lists. Further differences are only counted.
const maxListedDifferences = 50
