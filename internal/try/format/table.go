package format

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/gate"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
)

// Table shows which clients reach which targets. Its JSON is the output of towtank try --json.
type Table struct {
	// OK is set if nothing fails.
	OK      bool     `json:"ok"`
	Clients []Client `json:"clients"`
	// Outside is the host that represents all clients outside the cluster, or "" if there is none.
	Outside string `json:"outside,omitempty"`
	Rows    []Row  `json:"rows"`
	// Reasons holds the explanations of the verdicts. Cells cite them by number, starting at 1.
	Reasons []string `json:"reasons"`
	Notes
	// RealNodes describes how the nodes of a bundle differ from the state that their agents should have written.
	RealNodes []string `json:"realNodes,omitempty"`
	// Setup are the commands that a scenario needs before it can send the probes of the cells: assumed neighbours, and
	// the rules of host ports.
	Setup []string `json:"setup,omitempty"`
	// Connections lists by target the connections that no policy blocks. Map shows them as a graph.
	Connections []Connection `json:"connections"`
	Map         *Map         `json:"map,omitempty"`

	// generalReasons holds the numbers of the reasons that belong to no cell. neighbours has a sentence for each client
	// without a column.
	generalReasons  []int
	neighbours      []string
	view            *view
	hasExpectations bool
}

// Client is a column of a Table: the Pods of one workload, or a node if the cluster has no Pods.
type Client struct {
	// Name is the name of the client's first Pod.
	Name     string `json:"name"`
	Workload string `json:"workload"`
	Pods     int    `json:"pods"`

	address lang.Address
}

// Row holds the results for one target: a Service port, the Pods of a workload, the API server, the outside, a route or
// a webhook.
type Row struct {
	To     string `json:"to"`
	Object string `json:"object,omitempty"`
	// Inside is the cell of every client that is not in Except. Except holds the other cells by client name. It is
	// filled in only while the table is written as JSON, because its size can be quadratic in the size of the cluster.
	Inside  Cell            `json:"inside"`
	Except  map[string]Cell `json:"except,omitempty"`
	Outside Cell            `json:"outside"`

	// cells partitions the clients by their cell: each client is in exactly one group.
	cells []cellGroup
	table *Table
	// line is the first of the lines that the row summarises, and title is the full name of the target.
	line  *facts.Line
	title string
}

// cellGroup is a cell and the clients that share it in a row. The clients are indexes into Table.Clients.
type cellGroup struct {
	clients bitset.Set
	Cell
}

// From returns the row's cell for the client with the given name. If the table has no such client, it returns r.Inside,
// the most common cell of the row.
func (r *Row) From(client string) Cell {
	return r.at(slices.IndexFunc(r.table.Clients, func(c Client) bool { return c.Name == client }))
}

func (r *Row) at(index int) Cell {
	for _, g := range r.cells {
		if index >= 0 && g.clients.Has(index) {
			return g.Cell
		}
	}
	return r.Inside
}

// exceptions returns the cells that differ from r.Inside, the most common cell of the row. The keys are client names.
func (r *Row) exceptions() map[string]Cell {
	out := map[string]Cell{}
	usual := r.Inside.key()
	for _, g := range r.cells {
		if g.key() != usual {
			for i := range g.clients.All() {
				out[r.table.Clients[i].Name] = g.Cell
			}
		}
	}
	return out
}

// MarshalJSON encodes the table with Except filled in for each row.
func (t *Table) MarshalJSON() ([]byte, error) {
	type plainTable Table
	whole := plainTable(*t)
	whole.Rows = slices.Clone(t.Rows)
	for i := range whole.Rows {
		whole.Rows[i].Except = t.Rows[i].exceptions()
	}
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(whole)
	return out.Bytes(), err
}

// Cell is the result of one client's connections to one target.
type Cell struct {
	Verdict facts.Verdict `json:"verdict"`
	// Text is the cell as it is printed.
	Text string `json:"text"`
	// Failed and Of are set if only some connections fail. They count endpoints, or otherwise the client's Pods or the
	// nodes that were tested.
	Failed int `json:"failed,omitempty"`
	Of     int `json:"of,omitempty"`
	// As lists the source addresses that the outside host sees. It has only the first of the nodes' addresses.
	As      []string `json:"as,omitempty"`
	Reasons []int    `json:"reasons,omitempty"`
	// Probe is an example connection with this result, or nil if no packet was sent.
	Probe *Probe `json:"probe,omitempty"`

	// seenAs describes the client's source address in words that do not depend on the addresses allocated in this run.
	seenAs string
}

// key returns a string that is equal for cells with the same text and the same probe.
func (c Cell) key() string {
	if c.Probe == nil {
		return c.Text
	}
	return c.Text + " " + c.Probe.From + " " + c.Probe.To + " " + c.Probe.Verdict
}

// Probe describes a connection in the syntax of a scenario's probe step.
type Probe struct {
	// From is the source. In a cell, it is "" if the source is the client's first Pod.
	From string `json:"from,omitempty"`
	// To is the target, with options such as next=n2.
	To      string `json:"to"`
	Verdict string `json:"verdict"`
}

var emptyCell = Cell{Verdict: facts.None, Text: facts.Signs[facts.None]}

// MaxCited limits how many reasons the output shows for one table cell, change or connection.
const MaxCited = 3

func (c *Cell) setText(cited []int) {
	c.Text = facts.Signs[c.Verdict]
	if c.Of > 0 {
		c.Text += fmt.Sprintf(" %d of %d", c.Failed, c.Of)
	}
	if len(c.As) > 0 {
		c.Text += " as " + lists.Summarize(c.As)
	}
	var numbers []string
	for _, n := range cited[:min(len(cited), MaxCited)] {
		numbers = append(numbers, strconv.Itoa(n))
	}
	if len(cited) > MaxCited {
		numbers = append(numbers, "…")
	}
	if len(cited) > 0 {
		c.Text += " (" + strings.Join(numbers, ", ") + ")"
	}
}

// Expectations returns the text of an expectations file that describes the table's results. The table must have been
// built with a non-nil reach.Options.Expect, even an empty one. Otherwise it lacks some of the Pods and ports that the
// file must cover.
func (t *Table) Expectations() string { return gate.Write(t.view.Facts) }
