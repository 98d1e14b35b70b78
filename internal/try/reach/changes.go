package reach

import (
	"fmt"
	"slices"
	"strings"
)

// Changes is what differs between two tables. Its JSON is what towtank try --against --json prints.
type Changes struct {
	// OK is set if nothing is lost, other than what the expectations ask for, and they all hold.
	OK       bool     `json:"ok"`
	Changes  []Change `json:"changes"`
	Unmet    []string `json:"unmet,omitempty"`
	Left     []string `json:"leftOut,omitempty"`
	Assumed  []string `json:"assumed,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
	// Findings are the changes and warnings, with their places in the newer input.
	Findings []Finding `json:"-"`

	// old has the notes and warnings of the earlier input, and newWarnings the warnings that are not among them.
	old         map[string]bool
	newWarnings []string
	// table is that of the newer input.
	table *Table
}

// What a change does to connections.
const (
	Lost    = "lost"
	Broken  = "broken"  // a new target is not reached
	Unsure  = "unknown" // it may have changed, and depends on what is not simulated
	Address = "address" // the target sees the client with another address
	Gained  = "gained"
)

// Change is what becomes of the connections of some clients to a target.
type Change struct {
	What string `json:"what"`
	To   string `json:"to"`
	// Network and Port are set if the change is about that part of the target.
	Network string `json:"network,omitempty"`
	Port    string `json:"port,omitempty"`
	// From are workloads, or clients outside. All is set if it has every workload that both clusters have.
	From []string `json:"from,omitempty"`
	All  bool     `json:"all,omitempty"`
	// Before and After are the cells, or the addresses.
	Before  string   `json:"before"`
	After   string   `json:"after"`
	Reasons []string `json:"reasons,omitempty"`
	// Causes are the objects that differ and have to do with it.
	Causes []string `json:"causes"`
	// Expected is set for a loss that the file of expectations asks for.
	Expected bool `json:"expected,omitempty"`
	// IfEnforced is set for a loss that was found with enforced policies, in a cluster that does not enforce them.
	IfEnforced bool `json:"ifEnforced,omitempty"`

	// line is that of the newer cluster, unless only the older one has it. The clients are those of the newer one.
	line       *line
	clients    set
	newClients bool
	// echo is set for a change at some Pods if another one says the same of their Service.
	echo bool
	// who and target are for people, and edited are the objects of Causes.
	who, target string
	edited      []string
	// finding is not set for an echo.
	finding Finding
}

// fails reports whether a change makes the comparison fail.
func (c *Change) fails() bool { return c.What == Lost && !c.Expected }

// Who names the clients of a change.
func (c *Change) Who() string { return c.who }

// Target names the target of a change, with its network and port.
func (c *Change) Target() string { return c.target }

// Label is the word for a change in capitals.
func (c *Change) Label() string {
	if c.Expected {
		return "EXPECTED"
	}
	return strings.ToUpper(c.What)
}

func (c *Change) String() string {
	return fmt.Sprintf("%s %s -> %s: was %s, is %s", c.Label(), c.who, c.target, c.Before, c.Result())
}

// Result is After, followed by the condition under which it applies, if there is one.
func (c *Change) Result() string {
	if c.IfEnforced {
		return c.After + " " + ifEnforced
	}
	return c.After
}

// sentences describes a change with all its reasons.
func (c *Change) sentences() string {
	return strings.Join(append([]string{c.String() + "."}, c.Reasons...), " ")
}

// mostRepeated is up to how many changes that differ only in their targets are printed one by one.
const mostRepeated = 5

// Grouped returns the changes, with those that differ only in their targets together if they are many.
func (c *Changes) Grouped() (out [][]*Change) {
	key := func(change *Change) string {
		return fmt.Sprint(change.Label(), change.who, change.Before, change.Result(), change.Reasons,
			change.Causes[:min(len(change.Causes), mostExplained)])
	}
	keys, alike := make([]string, len(c.Changes)), map[string][]*Change{}
	for i := range c.Changes {
		if keys[i] = key(&c.Changes[i]); !c.Changes[i].echo {
			alike[keys[i]] = append(alike[keys[i]], &c.Changes[i])
		}
	}
	for i := range c.Changes {
		switch group := alike[keys[i]]; {
		case c.Changes[i].echo:
		case len(group) <= mostRepeated:
			out = append(out, []*Change{&c.Changes[i]})
		case group[0] == &c.Changes[i]:
			out = append(out, group)
		}
	}
	return out
}

// Why returns the first reasons and causes of a change, as sentences.
func (c *Change) Why() []string {
	out := slices.Clone(c.Reasons[:min(len(c.Reasons), maxCited)])
	if len(c.Causes) > 0 {
		shown := c.Causes[:min(len(c.Causes), maxCited)]
		if more := len(c.Causes) - len(shown); more > 0 {
			shown = append(slices.Clip(shown), fmt.Sprintf("and %d more", more))
		}
		out = append(out, "Cause: "+strings.Join(shown, "; ")+".")
	}
	return out
}

// Summary counts the changes.
func (c *Changes) Summary() string {
	if len(c.Changes) == 0 {
		return c.table.met() + "Nobody loses or gains a connection, or is seen with another address."
	}
	count, lostIfEnforced := map[string]int{}, 0
	for i := range c.Changes {
		switch change := &c.Changes[i]; {
		case change.echo:
		case change.IfEnforced:
			lostIfEnforced++
		default:
			count[strings.ToLower(change.Label())]++
		}
	}
	text := fmt.Sprintf("%d lost, %d gained, %d with another address, %d now unknown, %d new and broken", count[Lost],
		count[Gained], count[Address], count[Unsure], count[Broken])
	if n := count["expected"]; n > 0 {
		text += fmt.Sprintf(", %d lost as expected", n)
	}
	if lostIfEnforced > 0 {
		text += fmt.Sprintf(", %d lost %s", lostIfEnforced, ifEnforced)
	}
	return c.table.met() + text + "."
}

// Notes returns a table that has only the unmet expectations, and the notes that a reviewer needs: what is left out,
// and the assumptions and warnings that the earlier input does not have.
func (c *Changes) Notes() *Table {
	t := &Table{Unmet: c.Unmet, Left: c.Left, Warnings: slices.Clone(c.newWarnings),
		Assumed: slices.DeleteFunc(slices.Clone(c.Assumed), func(text string) bool { return c.old[text] })}
	if n := len(c.Warnings) - len(c.newWarnings); n > 0 {
		t.Warnings = append(t.Warnings, fmt.Sprintf("%d that the earlier version has too; run without --against to "+
			"see them", n))
	}
	return t
}

// String returns the changes for people, in lines of at most 120 columns.
func (c *Changes) String() string {
	var out text
	const indent = "          "
	for _, group := range c.Grouped() {
		change, target := group[0], group[0].target
		if len(group) > 1 {
			target = fmt.Sprint(len(group), " targets")
		}
		out.paragraph(indent, fmt.Sprintf("%-9s %s -> %s: was %s, is %s", change.Label(), change.who, target,
			change.Before, change.Result()))
		for _, each := range group {
			if len(group) > 1 {
				out.paragraph(indent+"  ", indent+"- "+each.target)
			}
		}
		for _, why := range change.Why() {
			out.paragraph(indent, indent+why)
		}
	}
	if len(c.Changes) == 0 {
		out.paragraph("", c.Summary())
	}
	c.Notes().notes(&out)
	if len(c.Changes) > 0 {
		out.WriteString("\n")
		out.paragraph("", c.Summary())
	}
	return out.String()
}
