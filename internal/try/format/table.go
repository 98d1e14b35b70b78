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
	"towtank/internal/try/lists"
	"towtank/scenarios/lang"
)

// Table says who reaches whom. Its JSON is what towtank try --json prints.
type Table struct {
	// OK is set if nothing fails.
	OK      bool     `json:"ok"`
	Clients []Client `json:"clients"`
	// Outside is the host that stands for everybody outside the cluster; "" if there is none.
	Outside string `json:"outside,omitempty"`
	Rows    []Row  `json:"rows"`
	// Reasons are sentences. Cells name them by their numbers, from 1.
	Reasons []string `json:"reasons"`
	Notes
	// RealNodes says of the nodes of a bundle where they differ from what their agents should have written.
	RealNodes []string `json:"realNodes,omitempty"`
	// Setup are the commands that a scenario needs before it can send the probes of the cells: assumed neighbours, and
	// the rules of host ports.
	Setup []string `json:"setup,omitempty"`
	// Connections are those that no policy blocks, by target, and Map is the same as a graph.
	Connections []Connection `json:"connections"`
	Map         *Map         `json:"map,omitempty"`

	// generalReasons are the reasons that no cell names, and neighbours says what assumed clients reach.
	generalReasons  []int
	neighbours      []string
	view            *view
	hasExpectations bool
}

// Client is the Pods of a workload, or a node if there are no Pods.
type Client struct {
	// Name is that of its first Pod.
	Name     string `json:"name"`
	Workload string `json:"workload"`
	Pods     int    `json:"pods"`

	address lang.Address
}

// Row is a target: a port of a Service, the Pods of a workload, the world outside, or a route that leads nowhere.
type Row struct {
	To     string `json:"to"`
	Object string `json:"object,omitempty"`
	// Inside is the cell of each client that is not in Except, which has the others by their names. Except is filled in
	// only while the table is written as JSON, because it can be as large as the square of the cluster.
	Inside  Cell            `json:"inside"`
	Except  map[string]Cell `json:"except,omitempty"`
	Outside Cell            `json:"outside"`

	// cells are disjoint, and have every client.
	cells []cellGroup
	table *Table
	// line is the first that the row sums up, and title names its target in full.
	line  *facts.Line
	title string
}

// cellGroup is the clients that have one cell in a row, by their index in the table.
type cellGroup struct {
	clients bitset.Set
	Cell
}

// From returns the cell of a client.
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

// exceptions returns the cells that are not the usual one of a row, by the name of the client.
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

// MarshalJSON writes a table with the exceptions of its rows.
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

// Cell is what becomes of the connections of a client to a target.
type Cell struct {
	Verdict facts.Verdict `json:"verdict"`
	// Text is the cell as it is printed.
	Text string `json:"text"`
	// Failed and Of are set if only some fail: of the endpoints, or else of the client's Pods or the nodes dialled.
	Failed int `json:"failed,omitempty"`
	Of     int `json:"of,omitempty"`
	// As are the addresses that the host outside sees. Of nodes' addresses there is only the first.
	As      []string `json:"as,omitempty"`
	Reasons []int    `json:"reasons,omitempty"`
	// Probe is a connection that fares so, nil if none was made.
	Probe *Probe `json:"probe,omitempty"`

	seenAs string // how the target sees the client, in words that stay when addresses are given anew
}

// key is the same of cells that say the same.
func (c Cell) key() string {
	if c.Probe == nil {
		return c.Text
	}
	return c.Text + " " + c.Probe.From + " " + c.Probe.To + " " + c.Probe.Verdict
}

// Probe is a connection in the words of a scenario.
type Probe struct {
	// From is set if it is not the client's first Pod.
	From string `json:"from,omitempty"`
	// To is the target, with options such as next=n2.
	To      string `json:"to"`
	Verdict string `json:"verdict"`
}

var emptyCell = Cell{Verdict: facts.None, Text: facts.Signs[facts.None]}

// MaxCited is how many reasons the text of a cell names.
const MaxCited = 3

func (c *Cell) setText(cited []int) {
	c.Text = facts.Signs[c.Verdict]
	if c.Of > 0 {
		c.Text += fmt.Sprintf(" %d of %d", c.Failed, c.Of)
	}
	if len(c.As) > 0 {
		c.Text += " as " + lists.Some(c.As)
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

// Expectations returns a file that expects what the table shows. The table must have been found with expectations, if
// only empty ones.
func (t *Table) Expectations() string { return gate.Write(t.view.Facts) }
