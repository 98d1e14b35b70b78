// Package reach finds out who reaches whom in a simulated cluster, and why not. A verdict is about every Pod of a
// client and every endpoint of a target: each bucket that a switch could choose is dialled, so no seed decides.
//
// The work has three steps, which find.go puts together:
//
//  1. The world. cluster.go reads the Pods, and rules.go the policies. neighbours.go and internet.go add what the
//     policies name and the input lacks.
//  2. The facts (facts.go): for each port of each target, the outcome of each client. access.go says which clients the
//     policies cannot tell apart, dial.go has one of them dial, and doubt.go says where a real cluster may differ.
//  3. The views: rows.go and print.go for the table, connections.go for the list, graph.go for the map, probes.go for
//     a scenario. compare.go finds the difference of two sets of facts, and expectcheck.go holds them against a file.
package reach

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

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
	Reasons  []string `json:"reasons"`
	Left     []string `json:"leftOut,omitempty"`
	Assumed  []string `json:"assumed,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
	// RealNodes says of the nodes of a bundle where they differ from what their agents should have written.
	RealNodes []string `json:"realNodes,omitempty"`
	// Setup are the commands that a scenario needs before it can send the probes of the cells: assumed neighbours, and
	// the rules of host ports.
	Setup []string `json:"setup,omitempty"`
	// Connections are those that no policy blocks, by target, and Map is the same as a graph.
	Connections []Connection `json:"connections"`
	Map         *Map         `json:"map,omitempty"`
	// Unmet are the expectations that do not hold.
	Unmet []string `json:"unmet,omitempty"`
	// Findings are the failures and warnings, with their places in the input.
	Findings []Finding `json:"-"`

	objects string // the Pods, Services and Egresses of a small cluster, as kubectl prints them
	setup   []lang.Step
	files   []lang.Manifest // that setup applies
	// general are the reasons that no cell names, and neighbours says what assumed clients reach.
	general    []int
	neighbours []string
	cluster    *cluster
	// violations has an entry for each of Unmet.
	violations []violation
}

// FindingKind says what a finding is about.
type FindingKind string

// The kinds of findings.
const (
	Failure       FindingKind = "connection-fails"
	Loss          FindingKind = "connection-lost"
	OtherChange   FindingKind = "connection-changed"
	BrokenPromise FindingKind = "expectation-not-met"
	Warning       FindingKind = "warning"
)

// Finding is something that a reviewer should see beside a line of the input. File is "" if there is no such line.
type Finding struct {
	Kind FindingKind
	Text string
	File string
	Line int

	warning string // as Table.Warnings has it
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
	line  *line
	title string
}

// cellGroup is the clients that have one cell in a row, by their index in the table.
type cellGroup struct {
	clients set
	Cell
}

// From returns the cell of a client.
func (r *Row) From(client string) Cell {
	return r.at(slices.IndexFunc(r.table.Clients, func(c Client) bool { return c.Name == client }))
}

func (r *Row) at(index int) Cell {
	for _, g := range r.cells {
		if index >= 0 && g.clients.has(index) {
			return g.Cell
		}
	}
	return r.Inside
}

// exceptions returns the cells that are not the usual one of a row, by the name of the client.
func (r *Row) exceptions() map[string]Cell {
	out, usual := map[string]Cell{}, r.Inside.key()
	for _, g := range r.cells {
		if g.key() != usual {
			for i := range g.clients.all() {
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

// Verdict says whether a target is reached.
type Verdict string

// The verdicts.
const (
	Reached   Verdict = "reached"   // by every connection
	Unreached Verdict = "unreached" // by at least one
	Blocked   Verdict = "blocked"   // policies drop at least one, as they are meant to; the others are answered
	Unknown   Verdict = "unknown"   // it depends on what is not simulated
	None      Verdict = "none"      // the target is not meant for the client
)

var signs = map[Verdict]string{Reached: "✓", Unreached: "✗", Blocked: "blocked", Unknown: "?", None: "-"}

// Cell is what becomes of the connections of a client to a target.
type Cell struct {
	Verdict Verdict `json:"verdict"`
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

	seen string // how the target sees the client, in words that stay when addresses are given anew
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

var none = Cell{Verdict: None, Text: signs[None]}

// maxCited is how many reasons the text of a cell names.
const maxCited = 3

func (c *Cell) write(cited []int) {
	c.Text = signs[c.Verdict]
	if c.Of > 0 {
		c.Text += fmt.Sprintf(" %d of %d", c.Failed, c.Of)
	}
	if len(c.As) > 0 {
		c.Text += " as " + some(c.As)
	}
	var numbers []string
	for _, n := range cited[:min(len(cited), maxCited)] {
		numbers = append(numbers, strconv.Itoa(n))
	}
	if len(cited) > maxCited {
		numbers = append(numbers, "…")
	}
	if len(cited) > 0 {
		c.Text += " (" + strings.Join(numbers, ", ") + ")"
	}
}

// some names the first of a list, and says how many follow.
func some(list []string) string { return first(list, 3) }

func first(list []string, n int) string {
	if len(list) <= n {
		return strings.Join(list, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:n], ", "), len(list)-n)
}
