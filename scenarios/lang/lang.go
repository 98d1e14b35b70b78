// Package lang is the scenario language: what happens to a cluster, and what a packet must then
// experience, in a form that runs on every backend.
//
// A .scenario file is a txtar archive: commands, one a line, then the Kubernetes manifests that the commands apply.
// Parse turns it into a tree of lines, each with a typed Step. Format prints the tree as canonical text, which parses
// to the same tree. Expand unrolls the loops into the Instances that a runner runs in order. Steps are plain structs,
// so that Go tests and random generators can build scenarios, too.
//
//	topology.go, kube.go, time.go, traffic.go, faults.go, lifecycle.go, looking.go   the commands
//	syntax.go    how commands describe themselves  parts.go   the parts of commands
//	address.go, values.go, expect.go, options.go              the values in them
//	file.go      the tree and its text          lex.go, parse.go, args.go   text to tree
//	expand.go    loops to instances             check.go      mistakes that can be found before a run
package lang

import (
	"fmt"
	"strings"
)

// Step is one command. Every Step is a struct value (not a pointer) of this package; its fields are
// the command's options, typed.
type Step interface {
	// String returns the whole command in canonical text.
	String() string
	// syntax describes the command: it passes its parts to x, in their order, and returns the step with what x has
	// read. Reading, writing, checking and documenting the command all follow from this one description, see syntax.
	syntax(x *syntax) Step
}

// Command returns the first word of a step.
func Command(s Step) string {
	name, _, _ := strings.Cut(s.String(), " ")
	return name
}

// maxTotalNodes is how many nodes a scenario may have.
const maxTotalNodes = 1_000

// Limits of a scenario file. The k-th external host has 172.18.0.(100+k). MaxNodes is how many nodes have
// 172.18.0.(10+k), below them; there may be 1,000 in all.
const (
	MaxSteps     = 100_000 // after loops are unrolled
	MaxLoopDepth = 2
	MaxNodes     = 89
	MaxExternals = 150
	MaxErrors    = 20 // reported for one file
)

// Backends are the names of the backends a file or a line can be limited to.
var Backends = []string{"sim", "ovsdummy", "netns", "cluster", "kernel"}

// ParseStep parses the text of one command, as a Go test writes it.
func ParseStep(text string) (Step, error) {
	p := &parser{name: "step", lines: []string{text}}
	if strings.Contains(text, "\n") {
		return nil, fmt.Errorf("step %q: want one line", text)
	}
	lines := p.block(nil, 0)
	if err := p.errors.err(); err != nil {
		return nil, err
	}
	if len(lines) != 1 {
		return nil, fmt.Errorf("step %q: want one command", text)
	}
	line := lines[0]
	if line.Step == nil || len(line.Only)+len(line.Except) > 0 || line.Comment != "" {
		return nil, fmt.Errorf("step %q: want one command without prefix and comment", text)
	}
	return line.Step, nil
}

// MustStep is ParseStep for constant text. It panics if the text is wrong.
func MustStep(text string) Step {
	s, err := ParseStep(text)
	if err != nil {
		panic(err)
	}
	return s
}
