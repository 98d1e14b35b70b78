package format

import (
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/lib/lists"
)

// maxMatrixRows is the largest number of rows with which a Table is printed as a matrix. A larger Table is printed as
// lists.
const maxMatrixRows = 60

// String formats the table as text, in lines of at most 120 columns: as a matrix if that fits, and otherwise as lists.
func (t *Table) String() string {
	var out Text
	if rows := t.matrix(); rows != nil {
		t.writeMatrix(&out, rows)
	} else {
		t.writeLists(&out)
	}
	return out.String()
}

// writeMatrix writes the text output for a small cluster: its Pods, Services and Egresses, the matrix of clients and
// targets, the numbered reasons, and the remaining sections. The rows come from Table.matrix.
func (t *Table) writeMatrix(out *Text, rows [][]string) {
	for line := range strings.Lines(t.view.objects()) {
		if r := []rune(strings.TrimSuffix(line, "\n")); len(r) > maxColumns {
			line = string(r[:maxColumns-1]) + "…\n"
		}
		out.WriteString(line)
	}
	out.columns(rows)
	out.WriteString("\n-: does not apply")
	if t.Outside != "" {
		fmt.Fprintf(out, "; %s: a host outside the cluster; as IP: the address that it sees", t.Outside)
	}
	out.WriteString("\n")
	if len(t.Reasons) > 0 {
		out.WriteString("\n")
	}
	for i, why := range t.Reasons {
		out.reason(i+1, why)
	}
	var leaving []string
	for _, c := range t.Connections {
		if c.outside && len(c.From)+len(c.Partly)+len(c.Unknown) > 0 {
			leaving = append(leaving, c.String())
		}
	}
	if last := len(t.Rows) - 1; last >= 0 && t.Rows[last].To == facts.OutsideTarget &&
		slices.ContainsFunc(t.Rows[last].cells, func(g cellGroup) bool { return g.Verdict == facts.Blocked }) {
		out.Section("Allowed to leave the cluster", leaving)
	}
	if t.view.EgressNetworkRules() != nil {
		var sources []string
		for _, c := range t.view.sourceAddresses() {
			sources = append(sources, c.String())
		}
		out.Section("Source addresses by destination", sources)
	}
	out.Section("Clients that are not in the input", t.neighbours)
	t.writeNotes(out)
	if text := t.Conclusion(t.OK, t.hasExpectations); text != "" {
		out.WriteString("\n")
		out.Paragraph("", strings.TrimSpace(text))
	}
}

// writeLists writes the output for a table that does not fit a matrix: the failing connections, the unknown ones, the
// allowed clients of each target, the notes and a summary.
func (t *Table) writeLists(out *Text) {
	var start Text
	problems := t.Problems()
	for _, part := range []struct {
		title   string
		verdict facts.Verdict
	}{{"Failing connections", facts.Unreached}, {"Not known", facts.Unknown}, {"Notes", facts.None}} {
		titleWritten := false
		for _, p := range problems {
			if p.Verdict != part.verdict {
				continue
			}
			if !titleWritten {
				start.WriteString("\n" + part.title + ":\n")
			}
			titleWritten = true
			indent := "  "
			for _, connection := range p.Connections {
				start.Paragraph("      ", "  "+connection)
				indent = "    "
			}
			for _, why := range p.Reasons {
				start.Paragraph("    ", indent+why)
			}
		}
	}
	isListedAbove := func(c Connection) bool { return len(c.From)+len(c.Partly) == 0 && len(c.Unknown) > 0 }
	start.Section("Allowed connections (target ← clients)",
		allowedLines(slices.DeleteFunc(slices.Clone(t.Connections), isListedAbove)))
	out.WriteString(strings.TrimPrefix(start.String(), "\n"))
	t.writeNotes(out)
	out.WriteString("\n")
	out.Paragraph("", t.Summary())
}

// Problem is a group of connections that fail, or whose result is unknown, for the same reasons. Its Verdict is
// facts.Unreached or facts.Unknown. A Problem with the verdict facts.None is only a note.
type Problem struct {
	Verdict facts.Verdict
	// Connections has entries such as "✗ Service shop/db:5432/tcp ← web, worker".
	Connections, Reasons []string
}

// Problems returns the connections that fail or whose result is unknown, grouped by their reasons. A reason that
// concerns no particular connection becomes a Problem without connections. The most severe problems come first.
func (t *Table) Problems() (out []Problem) {
	indexByReasons := map[string]int{}
	note := func(cell Cell, to string, from []string) {
		key := fmt.Sprint(cell.Reasons)
		if _, known := indexByReasons[key]; !known {
			p := Problem{Verdict: cell.Verdict}
			for _, n := range cell.Reasons {
				p.Reasons = append(p.Reasons, t.Reasons[n-1])
			}
			indexByReasons[key], out = len(out), append(out, p)
		}
		cell.As = nil
		cell.setText(nil)
		if to != "" {
			out[indexByReasons[key]].Connections = append(out[indexByReasons[key]].Connections,
				cell.Text+" "+to+" ← "+strings.Join(from, ", "))
		}
	}
	for _, r := range t.Rows {
		var order []string
		cells := map[string]Cell{}
		clients := map[string]bitset.Set{}
		for _, g := range r.cells {
			if g.Verdict == facts.Unreached || g.Verdict == facts.Unknown {
				order = lists.Union(order, g.Text)
				cells[g.Text] = g.Cell
				clients[g.Text] = clients[g.Text].Or(g.clients)
			}
		}
		for _, text := range order {
			note(cells[text], r.title, t.view.Names(clients[text], r.line))
		}
		if r.Outside.Verdict == facts.Unreached || r.Outside.Verdict == facts.Unknown {
			note(r.Outside, r.title, []string{"outside"})
		}
	}
	for _, n := range t.generalReasons {
		note(Cell{Verdict: t.view.reasons.Verdicts[n-1], Reasons: []int{n}}, "", nil)
	}
	slices.SortStableFunc(out, func(a, b Problem) int {
		return slices.Index(verdictSeverity, b.Verdict) - slices.Index(verdictSeverity, a.Verdict)
	})
	return out
}

func (t *Table) writeNotes(out *Text) { t.Notes.Write(out, t.RealNodes) }

func (t *Table) withOutside(row []string, cell string) []string {
	if t.Outside == "" {
		return row
	}
	return append(row, cell)
}

// matrix returns the texts of the table's heading and rows, with a column for each client. It returns nil if the table
// has too many rows or is too wide.
func (t *Table) matrix() [][]string {
	if len(t.Rows) > maxMatrixRows || len(t.Clients) > maxColumns/columnGap {
		return nil
	}
	heading := []string{`TO \ FROM`}
	for _, c := range t.Clients {
		heading = append(heading, c.Name)
	}
	rows := [][]string{t.withOutside(heading, t.Outside)}
	for i := range t.Rows {
		r := &t.Rows[i]
		row := []string{r.To}
		for k := range t.Clients {
			row = append(row, r.at(k).Text)
		}
		rows = append(rows, t.withOutside(row, r.Outside.Text))
	}
	if _, all := columnWidths(rows); all > maxColumns {
		return nil
	}
	return rows
}

// verdictSeverity lists the verdicts from least to most severe.
var verdictSeverity = []facts.Verdict{facts.None, facts.Reached, facts.Blocked, facts.Unknown, facts.Unreached}

// worstVerdict returns the most severe verdict among the cells of r.
func (t *Table) worstVerdict(r *Row) facts.Verdict {
	worst := slices.Index(verdictSeverity, r.Outside.Verdict)
	for _, g := range r.cells {
		worst = max(worst, slices.Index(verdictSeverity, g.Verdict))
	}
	return verdictSeverity[worst]
}

// shortText returns the text of the cell. If the client reaches the target with its node's address as the source, the
// text says "as its node" in place of the address. The text is then the same for all nodes.
func (c Cell) shortText() string {
	if c.seenAs == facts.NodesAddress && c.Verdict == facts.Reached {
		return facts.Signs[facts.Reached] + " as its node"
	}
	return c.Text
}

// Summary returns the overall conclusion, followed by the number of targets with each verdict. A target counts under
// its worst verdict.
func (t *Table) Summary() string {
	count := map[facts.Verdict]int{}
	pods := 0
	for i := range t.Rows {
		count[t.worstVerdict(&t.Rows[i])]++
	}
	for _, c := range t.Clients {
		pods += c.Pods
	}
	text := fmt.Sprintf("%d targets, from %d Pods of %d workloads: %d reached, %d not reached, %d not known.",
		len(t.Rows)-count[facts.None], pods, len(t.Clients), count[facts.Reached], count[facts.Unreached],
		count[facts.Unknown])
	if n := count[facts.Blocked]; n > 0 {
		text = fmt.Sprintf("%s, %d blocked for some clients or all.", strings.TrimSuffix(text, "."), n)
	}
	return t.Conclusion(t.OK, t.hasExpectations) + text
}
