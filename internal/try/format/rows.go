package format

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/lib/lists"
	"towtank/scenarios/runner/table"
	"towtank/sim/kube"
)

// maxDetailedClients is the largest number of clients for which a Table computes a separate cell for each client, which
// cites that client's own policies. In a larger table, clients with the same outcome share a cell, so that the table
// stays small.
const maxDetailedClients = 40

// view holds the connection results from which a Table is built. It also numbers the reasons that the table's cells
// refer to.
type view struct {
	*facts.Facts
	table   *Table
	reasons facts.Reasons
}

// NewTable builds a Table from the connection results f, including its list of connections and its map. The findings go
// into the table's Notes, and ok becomes Table.OK. hasExpectations is set if an expectations file was checked.
func NewTable(f *facts.Facts, findings []finding.Finding, ok, hasExpectations bool) *Table {
	t := &Table{OK: ok, Clients: []Client{}, Rows: []Row{}, Outside: f.OutsideName, hasExpectations: hasExpectations}
	c := &view{Facts: f, table: t}
	t.view, t.Notes = c, NotesOf(f, findings)
	for i := range c.Given.All() {
		w := c.Clients[i].Workload
		pods := 0
		for _, p := range w.Clients {
			pods += p.Weight
		}
		t.Clients = append(t.Clients,
			Client{Name: w.Clients[0].Key, Workload: w.ID, Pods: pods, address: w.Clients[0].Address})
	}
	targets := c.targets()
	for _, lines := range targets {
		// A route or a webhook has a row only if it does not work, or policies could make it fail.
		l := lines[0]
		isRouteOrWebhook := l.Kind == facts.ToRoute || l.Kind == facts.ToWebhook
		if !isRouteOrWebhook || c.HasPolicies || l.Groups[0].Verdict() != facts.Reached {
			t.Rows = append(t.Rows, c.row(lines))
		}
	}
	for _, why := range c.General {
		t.generalReasons = append(t.generalReasons, c.reasons.Number(why))
	}
	if len(t.Clients) <= maxDetailedClients {
		c.describeNeighbours(targets)
	}
	for _, step := range f.Setup {
		t.Setup = append(t.Setup, step.String())
	}
	if f.Plan != nil {
		t.RealNodes = Differences(f.Plan)
	}
	arrows := c.arrows()
	t.Reasons = c.reasons.Sentences()
	t.Connections = c.connections(arrows)
	t.Map = c.graph(arrows, nil)
	return t
}

// maxListedObjects limits the list of Pods, Services and Egresses in the text output. If any of these kinds has more
// than this number of objects, the whole list is omitted.
const maxListedObjects = 60

// objects returns the Pods, Services and Egresses as kubectl prints them. It returns "" if any kind has more than
// maxListedObjects objects.
func (c *view) objects() (text string) {
	for _, kind := range []kube.Kind{kube.KindPod, kube.KindService, kube.KindEgress} {
		objects := slices.DeleteFunc(slices.Clone(c.List(kind)),
			func(o runtime.Object) bool {
				return kind.Namespaced() && !c.TestsNamespace(o.(metav1.Object).GetNamespace())
			})
		if len(objects) > maxListedObjects {
			return ""
		}
		if len(objects) > 0 {
			text += table.Objects(kind, objects) + "\n"
		}
	}
	return text
}

// targets returns the target ports that the table shows, grouped by target. Each group becomes one row of the table.
func (c *view) targets() (out [][]*facts.Line) {
	for _, l := range c.Lines {
		switch last := len(out) - 1; {
		case !l.IsShown():
		case last >= 0 && out[last][0].Target == l.Target && out[last][0].Workload == l.Workload &&
			(l.Domain == nil || l.Domain.AnyPort):
			out[last] = append(out[last], l)
		default:
			out = append(out, []*facts.Line{l})
		}
	}
	return out
}

// sumOf returns one outcome for the connections from client c to all the given target ports.
func sumOf(lines []*facts.Line, c *model.Client) *facts.Outcome {
	each := make([]*facts.Outcome, len(lines))
	for i, l := range lines {
		each[i] = l.Of(c)
	}
	return facts.Sum(each)
}

// row returns the table row for one target. The parameter "lines" has the results for each port of that target. Clients
// with equal cells share one entry of Row.cells.
func (c *view) row(lines []*facts.Line) Row {
	r := Row{To: lines[0].Heading(), Object: lines[0].Object, Inside: emptyCell, table: c.table, line: lines[0],
		title: lines[0].Target}
	if lines[0].Domain != nil {
		r.title = r.To
	}
	var classes []bitset.Set
	few := len(c.table.Clients) <= maxDetailedClients
	if few {
		for i := range c.Given.All() {
			classes = append(classes, bitset.Of(i))
		}
	} else {
		classes = []bitset.Set{c.Given}
		for _, l := range lines {
			for _, g := range l.Groups {
				classes = bitset.Refine(classes, g.Clients)
			}
		}
		slices.SortFunc(classes, func(a, b bitset.Set) int { return a.First() - b.First() })
	}
	same := map[string]int{}
	for _, class := range classes {
		from := c.Clients[class.First()]
		o := sumOf(lines, from)
		soleClient := from
		if class.Len() > 1 {
			soleClient = nil
		}
		cell := c.cell(o, soleClient, nil)
		first := from.Workload.Clients[0].Address.String()
		if cell.Probe != nil && (o.Anyone || (soleClient != nil && cell.Probe.From == first)) {
			cell.Probe.From = ""
		}
		if from == lines[0].Self() && cell.Verdict == facts.Reached {
			cell = emptyCell
		}
		if i, known := same[cell.key()]; known {
			r.cells[i].clients = r.cells[i].clients.Or(class)
		} else {
			same[cell.key()], r.cells = len(r.cells), append(r.cells, cellGroup{class, cell})
		}
	}
	most := 0
	for _, g := range r.cells {
		// Inside is the most common cell. The cell of the target's own Pods does not qualify, nor does a cell whose
		// probe needs a specific Pod as its source.
		needsSpecificPod := g.Probe != nil && g.Probe.From != ""
		isOwnCell := g.Verdict == facts.None && lines[0].Self() != nil
		if n := g.clients.Len(); n > most && !needsSpecificPod && !isOwnCell {
			most = n
			r.Inside = g.Cell
		}
	}
	var outside []*facts.Outcome
	for _, from := range c.Clients[len(c.Dialling):] {
		// The results of networks and absent Pods at a workload are listed below the table instead.
		if lines[0].IsEntryFor(from) {
			outside = append(outside, sumOf(lines, from))
		}
	}
	r.Outside = c.cell(facts.Merge(outside), nil, r.Inside.Reasons)
	if r.Outside.Probe != nil && r.Outside.Probe.From == c.OutsideName {
		r.Outside.Probe.From = ""
	}
	return r
}

// cell returns the table cell that shows the outcome o. If the parameter "client" is not nil, the cell's reasons name
// the policies of that client.
//
// The cell's text cites its reasons by footnote number. alreadyCited has the numbers that another cell of the row
// cites. The text omits these numbers, unless it would then cite none.
func (c *view) cell(o *facts.Outcome, client *model.Client, alreadyCited []int) Cell {
	if o.Tried == 0 {
		return emptyCell
	}
	cell := Cell{Verdict: o.Verdict(), As: o.As, seenAs: o.SeenAs()}
	if o.Failed > 0 && o.Failed < o.Tried && cell.Verdict != facts.Unknown {
		cell.Failed = o.Failed
		cell.Of = o.Tried
	}
	if cell.Verdict == facts.Unknown && (o.Doubtful() || len(o.Sources) == 0) {
		cell.As = nil
	}
	numbered := map[int]bool{}
	for _, why := range o.Why(client) {
		if n := c.reasons.Number(why); !numbered[n] {
			numbered[n], cell.Reasons = true, append(cell.Reasons, n)
		}
	}
	if cell.Verdict != facts.Unknown {
		cell.Probe = probeOf(o)
	}
	cited := slices.DeleteFunc(slices.Clone(cell.Reasons), func(n int) bool { return slices.Contains(alreadyCited, n) })
	if len(cited) == 0 {
		cited = cell.Reasons
	}
	cell.setText(cited)
	return cell
}

// probeOf returns an example connection with the outcome o, or nil if no packet was sent.
func probeOf(o *facts.Outcome) *Probe {
	if o == nil || o.Got == "" {
		return nil
	}
	from := o.Probe.From.String()
	return &Probe{From: from, To: strings.TrimPrefix(o.Probe.String(), "probe "+from+" -> "), Verdict: string(o.Got)}
}

// describeNeighbours fills Table.neighbours with one sentence for each client that has no column in the table. These
// clients are Pods that the manifests do not contain, and outside networks that policy rules name. The sentence lists
// the workloads that the client reaches, may reach, or is blocked from. The parameter "targets" has the results for
// each target, port by port.
func (c *view) describeNeighbours(targets [][]*facts.Line) {
	for _, from := range c.Clients {
		if from.Kind != model.FromAssumed && from.Kind != model.FromNetwork && !from.IsElsewhere() {
			continue
		}
		by := map[facts.Verdict][]string{}
		for _, lines := range targets {
			w := lines[0].Workload
			if w == nil || w.Assumed != nil {
				continue
			}
			o := sumOf(lines, from)
			name := w.Name
			verdict := o.Verdict()
			if verdict == facts.Blocked && o.Passed {
				verdict, name = facts.Reached, name+openPorts(lines, from)
			} else if verdict == facts.Blocked && from.Kind == model.FromAbsent {
				continue
			} else if verdict == facts.Blocked || verdict == facts.Unknown {
				var cited []string
				for _, why := range o.Why(from) {
					cited = lists.Union(cited, fmt.Sprint(c.reasons.Number(why)))
				}
				name += " (" + strings.Join(cited, ", ") + ")"
			}
			by[verdict] = append(by[verdict], name)
		}
		var parts []string
		for _, kind := range []struct {
			verdict facts.Verdict
			words   string
		}{{facts.Reached, "reaches "}, {facts.Blocked, "is blocked from "}, {facts.Unknown, "may or may not reach "}} {
			if names := by[kind.verdict]; len(names) > 0 {
				parts = append(parts, kind.words+strings.Join(names, ", "))
			}
		}
		if len(parts) > 0 {
			c.table.neighbours = append(c.table.neighbours,
				strings.TrimSuffix(from.Title, " (assumed)")+" "+strings.Join(parts, "; "))
		}
	}
}

// openPorts returns a phrase such as " only on 80/tcp", which lists the ports on which all connections of the client
// "from" get through. The parameter "lines" has the results for each port of one target. If no port qualifies, the
// phrase is " in part".
func openPorts(lines []*facts.Line, from *model.Client) string {
	var open []string
	for _, l := range lines {
		if l.Of(from).Level() == facts.AllPass {
			open = append(open, cmp.Or(l.Port.String(), "other ports"))
		}
	}
	if len(open) == 0 {
		return " in part"
	}
	return " only on " + strings.Join(open, " and ")
}
