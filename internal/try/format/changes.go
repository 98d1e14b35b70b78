package format

import (
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/gate"
)

// Changes lists the differences in connectivity between two clusters. Its JSON is the output of towtank try --against
// --json.
type Changes struct {
	// OK is set if all expectations are met, and no connection is lost unless an expectation accepts the loss.
	OK      bool          `json:"ok"`
	Changes []gate.Change `json:"changes"`
	Notes

	// table is the table of the newer cluster, and earlier holds the facts of the older cluster.
	table   *Table
	earlier *facts.Facts
}

// NewChanges returns the printable result of comparing two clusters. The table t describes the newer cluster, and
// oldFacts describes the older one. The parameter "changes" lists the changed connections, "found" has the findings of
// the checks, and "ok" is true if the comparison passes.
//
// NewChanges also replaces t.Map with a graph that marks the changes.
func NewChanges(t *Table, oldFacts *facts.Facts, changes []gate.Change, found []finding.Finding, ok bool) *Changes {
	asTested := slices.DeleteFunc(slices.Clone(changes), func(c gate.Change) bool { return c.IfEnforced })
	t.Map = t.view.graph(t.view.arrows(), asTested)
	t.Map.Compared = true
	t.Map.markNodes(oldFacts, t.view.Facts)
	notes := NotesOf(t.view.Facts, found)
	return &Changes{OK: ok, Changes: append([]gate.Change{}, changes...), Notes: notes, table: t, earlier: oldFacts}
}

// maxUngrouped is the largest number of similar items that are listed individually. It applies to changes that differ
// only in their targets, and to the networks in a label such as "other than 10.0.0.0/8".
const maxUngrouped = 5

// Grouped returns the changes in groups for printing. Changes that differ only in their targets form one group if there
// are more than maxUngrouped of them. Every other change is a group of one. A change at a workload's Pods is omitted if
// the same change is reported for their Service (Change.IsDuplicate).
func (c *Changes) Grouped() (out [][]*gate.Change) {
	key := func(change *gate.Change) string {
		return fmt.Sprint(change.Label(), change.Who, change.Before, change.Result(), change.Reasons,
			change.Causes[:min(len(change.Causes), gate.MaxExplainedClients)])
	}
	keys := make([]string, len(c.Changes))
	alike := map[string][]*gate.Change{}
	for i := range c.Changes {
		keys[i] = key(&c.Changes[i])
		if !c.Changes[i].IsDuplicate {
			alike[keys[i]] = append(alike[keys[i]], &c.Changes[i])
		}
	}
	for i := range c.Changes {
		switch group := alike[keys[i]]; {
		case c.Changes[i].IsDuplicate:
		case len(group) <= maxUngrouped:
			out = append(out, []*gate.Change{&c.Changes[i]})
		case group[0] == &c.Changes[i]:
			out = append(out, group)
		}
	}
	return out
}

// explainChange returns the sentences that explain the change c: up to MaxCited of its reasons, and then one sentence
// with up to MaxCited of the edited objects that caused it.
func explainChange(c *gate.Change) []string {
	out := slices.Clone(c.Reasons[:min(len(c.Reasons), MaxCited)])
	if len(c.Causes) > 0 {
		shown := c.Causes[:min(len(c.Causes), MaxCited)]
		if more := len(c.Causes) - len(shown); more > 0 {
			shown = append(slices.Clip(shown), fmt.Sprintf("and %d more", more))
		}
		out = append(out, "Cause: "+strings.Join(shown, "; ")+".")
	}
	return out
}

// Summary returns the overall conclusion, followed by the number of changes of each kind.
func (c *Changes) Summary() string {
	conclusion := c.Conclusion(c.OK, c.table.hasExpectations)
	if len(c.Changes)+len(c.NotChecked) == 0 {
		return conclusion + "Nobody loses or gains a connection, or is seen with another address."
	}
	count := map[string]int{}
	lostIfEnforced := 0
	for i := range c.Changes {
		switch change := &c.Changes[i]; {
		case change.IsDuplicate:
		case change.IfEnforced:
			lostIfEnforced++
		default:
			count[strings.ToLower(change.Label())]++
		}
	}
	text := fmt.Sprintf("%d lost, %d gained, %d with another address, %d now unknown, %d new and broken",
		count[gate.Lost],
		count[gate.Gained], count[gate.Address], count[gate.Unsure], count[gate.Broken])
	if n := count[gate.Rerouted]; n > 0 {
		text += fmt.Sprintf(", %d rerouted", n)
	}
	if n := count["expected"]; n > 0 {
		text += fmt.Sprintf(", %d lost as expected", n)
	}
	if lostIfEnforced > 0 {
		text += fmt.Sprintf(", %d lost %s", lostIfEnforced, gate.IfEnforced)
	}
	if n := len(c.NotChecked); n > 0 {
		text += fmt.Sprintf(", %d not checked", n)
	}
	return conclusion + text + "."
}

// newNotes returns the Notes that a reviewer of the change needs. They have only the findings and assumptions that are
// new with the change, and the whole LeftOut section. One line gives the number of warnings that the earlier manifests
// also have.
func (c *Changes) newNotes() Notes {
	n := NewNotes(slices.DeleteFunc(slices.Clone(c.Findings), func(f finding.Finding) bool { return f.Old }))
	old := NotesOf(c.earlier, nil).Assumed
	n.LeftOut = c.LeftOut
	n.Assumed = slices.DeleteFunc(slices.Clone(c.Assumed), func(text string) bool { return slices.Contains(old, text) })
	if more := len(c.Warnings) - len(n.Warnings); more > 0 {
		n.Warnings = append(n.Warnings, fmt.Sprintf("%d that the earlier version has too; run without --against to "+
			"see them", more))
	}
	return n
}

// String formats the changes as text, in lines of at most 120 columns.
func (c *Changes) String() string {
	var out Text
	const indent = "          "
	for _, group := range c.Grouped() {
		change := group[0]
		target := group[0].Target
		if len(group) > 1 {
			target = fmt.Sprint(len(group), " targets")
		}
		out.Paragraph(indent, fmt.Sprintf("%-9s %s -> %s: was %s, is %s", change.Label(), change.Who, target,
			change.Before, change.Result()))
		for _, each := range group {
			if len(group) > 1 {
				out.Paragraph(indent+"  ", indent+"- "+each.Target)
			}
		}
		for _, why := range explainChange(change) {
			out.Paragraph(indent, indent+why)
		}
	}
	isQuiet := len(c.Changes)+len(c.NotChecked) == 0
	if isQuiet {
		out.Paragraph("", c.Summary())
	}
	c.newNotes().Write(&out, nil)
	if !isQuiet {
		out.WriteString("\n")
		out.Paragraph("", c.Summary())
	}
	return strings.TrimPrefix(out.String(), "\n")
}
