package reach

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// fewClients is up to how many clients each cell names the client's own policies. In a larger table that would give
// every client a cell of its own in every row.
const fewClients = 40

// tabulate makes the views of the facts.
func (c *cluster) tabulate() {
	c.t.cluster = c
	for i := range c.given.all() {
		w, pods := c.clients[i].workload, 0
		for _, p := range w.clients {
			pods += p.weight
		}
		c.t.Clients = append(c.t.Clients,
			Client{Name: w.clients[0].name, Workload: w.id, Pods: pods, address: c.address(w.clients[0])})
	}
	targets := c.targets()
	for _, lines := range targets {
		// A route or a webhook has a row only if it fails, or policies could make it fail.
		if l := lines[0]; l.kind != toRoute && l.kind != toWebhook || c.asked.policies || l.groups[0].failed > 0 {
			c.t.Rows = append(c.t.Rows, c.row(lines))
		}
	}
	c.tellOfEgresses()
	if len(c.t.Clients) <= fewClients {
		c.tellOfNeighbours(targets)
	}
	c.warnOfNeeds()
	c.warnOfNames()
	c.warnOfPolicies()
	c.t.Reasons = c.sentences()
	c.findFailures()
	arrows := c.arrows()
	c.t.Connections, c.t.Map = c.connections(arrows), c.graph(arrows, nil)
}

// targets returns the lines that each row sums up.
func (c *cluster) targets() (out [][]*line) {
	for _, l := range c.lines {
		switch last := len(out) - 1; {
		case l.undeclared, l.isElsewhere(), l.heading() == "":
		case last >= 0 && out[last][0].target == l.target && out[last][0].workload == l.workload &&
			(l.domain == nil || l.domain.anyPort):
			out[last] = append(out[last], l)
		default:
			out = append(out, []*line{l})
		}
	}
	return out
}

// heading names the target of a line in the table.
func (l *line) heading() string {
	switch w := l.workload; {
	case l.domain != nil:
		return l.domainHeading()
	case w == nil:
		return l.target
	case w.assumed != nil:
		return w.assumed.heading()
	default:
		return cmp.Or(append(slices.Clip(w.clients), w.pods[0])...).name
	}
}

// sumOf adds up the facts about a client in some lines.
func sumOf(lines []*line, c *client) *outcome {
	each := make([]*outcome, len(lines))
	for i, l := range lines {
		each[i] = l.of(c)
	}
	return sum(each)
}

func (c *cluster) row(lines []*line) Row {
	r := Row{To: lines[0].heading(), Object: lines[0].object, Inside: none, table: c.t, line: lines[0],
		title: lines[0].target}
	if lines[0].domain != nil {
		r.title = r.To
	}
	var classes []set
	few := len(c.t.Clients) <= fewClients
	if few {
		for i := range c.given.all() {
			classes = append(classes, setOf(i))
		}
	} else {
		classes = []set{c.given}
		for _, l := range lines {
			for _, g := range l.groups {
				classes = refine(classes, g.clients)
			}
		}
		slices.SortFunc(classes, func(a, b set) int { return a.first() - b.first() })
	}
	same := map[string]int{}
	for _, class := range classes {
		from := c.clients[class.first()]
		o, named := sumOf(lines, from), from
		if class.len() > 1 {
			named = nil
		}
		cell := c.cell(o, named, nil)
		first := c.address(from.workload.clients[0]).String()
		if cell.Probe != nil && (o.anyone || named != nil && cell.Probe.From == first) {
			cell.Probe.From = ""
		}
		if from == lines[0].self() && cell.Verdict == Reached {
			cell = none
		}
		if i, known := same[cell.key()]; known {
			r.cells[i].clients = r.cells[i].clients.or(class)
		} else {
			same[cell.key()], r.cells = len(r.cells), append(r.cells, cellGroup{class, cell})
		}
	}
	most := 0
	for _, g := range r.cells {
		// The cell of a workload's own Pods, and one whose probe only some Pod can send, are not the usual one.
		if n := g.clients.len(); n > most && (g.Probe == nil || g.Probe.From == "") &&
			(g.Verdict != None || lines[0].self() == nil) {
			most, r.Inside = n, g.Cell
		}
	}
	var outside []*outcome
	for _, from := range c.clients[len(c.dialling):] {
		// What networks and absent Pods get at Pods is told below the table.
		if from.kind != fromAbsent && (from.kind != fromNetwork || lines[0].kind == toService) {
			outside = append(outside, sumOf(lines, from))
		}
	}
	if r.Outside = c.cell(merge(outside), nil, r.Inside.Reasons); r.Outside.Probe != nil &&
		r.Outside.Probe.From == c.t.Outside {
		r.Outside.Probe.From = ""
	}
	return r
}

// cell turns an outcome into a cell, of one client if that is not nil. Reasons that are told beside it are not named
// again, if it has others.
func (c *cluster) cell(o *outcome, of *client, beside []int) Cell {
	if o.tried == 0 {
		return none
	}
	cell := Cell{Verdict: o.verdict(), As: o.as, seen: o.seenAs()}
	if o.failed > 0 && o.failed < o.tried && cell.Verdict != Unknown {
		cell.Failed, cell.Of = o.failed, o.tried
	}
	if cell.Verdict == Unknown && o.doubtful() {
		cell.As = nil
	}
	numbered := map[int]bool{}
	for _, why := range o.why(of) {
		if n := c.tell(why); !numbered[n] {
			numbered[n], cell.Reasons = true, append(cell.Reasons, n)
		}
	}
	if cell.Verdict != Unknown {
		cell.Probe = o.asProbe()
	}
	cited := slices.DeleteFunc(slices.Clone(cell.Reasons), func(n int) bool { return slices.Contains(beside, n) })
	if len(cited) == 0 {
		cited = cell.Reasons
	}
	cell.write(cited)
	return cell
}

func (o *outcome) seenAs() string { return strings.Join(slices.Sorted(slices.Values(o.seen)), " or ") }

// asProbe returns a connection that has this outcome, or nil if none was made.
func (o *outcome) asProbe() *Probe {
	if o == nil || o.got == "" {
		return nil
	}
	from := o.probe.From.String()
	return &Probe{From: from, To: strings.TrimPrefix(o.probe.String(), "probe "+from+" -> "), Verdict: string(o.got)}
}

// tellOfNeighbours says for each client that has no column what it reaches of the input's workloads.
func (c *cluster) tellOfNeighbours(targets [][]*line) {
	for _, from := range c.clients {
		if from.kind != fromAssumed && from.kind != fromNetwork && !from.isElsewhere() {
			continue
		}
		by := map[Verdict][]string{}
		for _, lines := range targets {
			w := lines[0].workload
			if w == nil || w.assumed != nil {
				continue
			}
			o, name := sumOf(lines, from), w.name
			verdict := o.verdict()
			if verdict == Blocked && o.passed {
				verdict, name = Reached, name+openPorts(lines, from)
			} else if verdict == Blocked && from.kind == fromAbsent {
				continue
			} else if verdict == Blocked || verdict == Unknown {
				var cited []string
				for _, why := range o.why(from) {
					cited = union(cited, fmt.Sprint(c.tell(why)))
				}
				name += " (" + strings.Join(cited, ", ") + ")"
			}
			by[verdict] = append(by[verdict], name)
		}
		var parts []string
		for _, kind := range []struct {
			verdict Verdict
			words   string
		}{{Reached, "reaches "}, {Blocked, "is blocked from "}, {Unknown, "may or may not reach "}} {
			if names := by[kind.verdict]; len(names) > 0 {
				parts = append(parts, kind.words+strings.Join(names, ", "))
			}
		}
		if len(parts) > 0 {
			c.t.neighbours = append(c.t.neighbours,
				strings.TrimSuffix(from.title, " (assumed)")+" "+strings.Join(parts, "; "))
		}
	}
}

// openPorts says at which of the ports of some lines a client gets through.
func openPorts(lines []*line, from *client) string {
	var open []string
	for _, l := range lines {
		if l.of(from).level() == allWays {
			open = append(open, cmp.Or(l.port.String(), "other ports"))
		}
	}
	if len(open) == 0 {
		return " in part"
	}
	return " only on " + strings.Join(open, " and ")
}

// findFailures gives each reason of a failure the place of the first target that it is told of.
func (c *cluster) findFailures() {
	told := map[int]bool{}
	note := func(object string, reasons []int) {
		for _, n := range reasons {
			if c.verdicts[n-1] == Unreached && !told[n] {
				told[n] = true
				c.t.Findings = append(c.t.Findings, c.finding(Failure, object, "", c.t.Reasons[n-1]))
			}
		}
	}
	for _, r := range c.t.Rows {
		for _, g := range r.cells {
			note(r.Object, g.Reasons)
		}
		note(r.Object, r.Outside.Reasons)
	}
	note("", c.t.general)
}
