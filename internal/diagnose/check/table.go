package check

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// These limit the output of Report.Print: the number of table columns for test Pods, and the number of failure reasons
// listed below the table. The JSON output is always complete.
const (
	maxColumns = 6
	maxReasons = 20
)

// Line formats the Check as one line of output. It is meant for status checks, whose From field is empty; Report.Print
// shows the connection checks.
func (c Check) Line() string {
	if c.Advice {
		return fmt.Sprintf("! %s: %s", c.What, c.To)
	}
	if c.Untested {
		return fmt.Sprintf("? %s: %s", c.What, c.To)
	}
	if c.OK {
		return fmt.Sprintf("✓ %s: %s", c.What, c.To)
	}
	return fmt.Sprintf("✗ %s: %s", c.What, c.Why)
}

// cell is one cell of the printed result table. It summarises the connection checks of one type from one test Pod.
type cell struct {
	tried, failed int
	reasons       []int
	seen          []string
}

// Print writes the connection checks as a table, followed by the numbered reasons for failures. The table has a row for
// each type of connection, and a column for each test Pod that connected. Columns and reasons are limited to maxColumns
// and maxReasons.
func (r *Report) Print(out io.Writer) {
	cells := map[[2]string]*cell{}
	var clients, targets, reasons []string
	bad := map[string]bool{}
	for _, c := range r.Checks {
		if c.From == "" {
			continue
		}
		at := [2]string{c.What, c.From}
		if cells[at] == nil {
			cells[at] = &cell{}
		}
		x := cells[at]
		x.tried++
		if c.Seen != "" && !slices.Contains(x.seen, c.Seen) {
			x.seen = append(x.seen, c.Seen)
		}
		if !c.OK {
			bad[c.From] = true
			x.failed++
			n := slices.Index(reasons, c.Why)
			if n < 0 {
				n = len(reasons)
				reasons = append(reasons, c.Why)
			}
			if !slices.Contains(x.reasons, n+1) {
				x.reasons = append(x.reasons, n+1)
			}
		}
		if !slices.Contains(clients, c.From) {
			clients = append(clients, c.From)
		}
		if !slices.Contains(targets, c.What) {
			targets = append(targets, c.What)
		}
	}
	if len(clients) == 0 {
		return
	}
	fmt.Fprintln(out)
	// Clients with failures come first. Within each group, Pods come before nodes.
	slices.SortStableFunc(clients, func(a, b string) int { return columnRank(a, bad) - columnRank(b, bad) })
	shown := clients[:min(len(clients), maxColumns)]
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	fmt.Fprintln(w, "TO \\ FROM\t"+strings.Join(shown, "\t"))
	for _, t := range targets {
		line := t
		for _, c := range shown {
			line += "\t" + cells[[2]string{t, c}].String()
		}
		fmt.Fprintln(w, line)
	}
	_ = w.Flush() // a write error is left to the underlying writer to report
	if n := len(clients) - len(shown); n > 0 {
		fmt.Fprintf(out, "and %d more; --json has all\n", n)
	}
	if len(reasons) > 0 {
		fmt.Fprintln(out)
	}
	for i, why := range reasons[:min(len(reasons), maxReasons)] {
		fmt.Fprintf(out, "(%d) %s\n", i+1, why)
	}
	if n := len(reasons) - maxReasons; n > 0 {
		fmt.Fprintf(out, "and %d more; --json has all\n", n)
	}
}

func columnRank(client string, bad map[string]bool) int {
	n := 0
	if !strings.HasPrefix(client, podPrefix) {
		n++
	}
	if !bad[client] {
		n += 2
	}
	return n
}

// String formats the cell for the table. A nil cell, which has no checks, is "-".
func (c *cell) String() string {
	switch {
	case c == nil:
		return "-"
	case c.failed == 0 && len(c.seen) > 0:
		return "✓ as " + strings.Join(c.seen, ", ")
	case c.failed == 0:
		return "✓"
	}
	var why []string
	for _, n := range c.reasons {
		why = append(why, fmt.Sprint(n))
	}
	missed := "✗"
	if c.failed < c.tried {
		missed = fmt.Sprintf("✗ %d of %d", c.failed, c.tried)
	}
	return fmt.Sprintf("%s (%s)", missed, strings.Join(why, ", "))
}
