// Package lang parses and prints the scenario language. A scenario describes what happens to a cluster, and what must
// then happen to its packets, in a form that runs on every backend.
//
// A .scenario file is a txtar archive: one command per line, followed by the Kubernetes manifests that the commands
// apply. [Parse] turns it into a tree of lines, each with a typed [Step]. [File.Format] prints the tree as canonical
// text, which parses to the same tree. [File.Expand] unrolls the loops into the Instances that a runner runs in order.
// Steps are plain structs, so that Go tests and random generators can build scenarios too.
//
// Start reading at syntax.go, which explains how one method per command drives parsing, printing, checking and help.
// time.go has the simplest examples, and README.md lists the other files.
package lang

import (
	"fmt"
	"strings"
)

// Step is one command of a scenario. Every Step is a struct value (not a pointer) of this package, whose fields are the
// command's arguments and options.
type Step interface {
	// String returns the whole command in canonical text.
	String() string
	// syntax passes the command's arguments and options to x, in order, and returns the step with any values that x has
	// parsed. Parsing, printing, checking and help all use this method; see the type syntax.
	syntax(x *syntax) Step
}

// Command returns the name of the command of s, such as "probe".
func Command(s Step) string {
	name, _, _ := strings.Cut(s.String(), " ")
	return name
}

// maxTotalNodes is the maximum number of nodes in a nodes command.
const maxTotalNodes = 1_000

// Limits of a scenario file.
//
// MaxNodes follows from the default addresses: the k-th node has 172.18.0.(10+k), and the k-th external host has
// 172.18.0.(100+k). MaxNodes does not apply to the simulator, where a file may have 1,000 nodes.
const (
	MaxSteps     = 100_000 // after loops are unrolled
	MaxLoopDepth = 2
	MaxNodes     = 89
	MaxExternals = 150
	MaxErrors    = 20 // reported for one file
)

// Backends are the names of the backends a file or a line can be limited to.
var Backends = []string{"sim", "ovsdummy", "netns", "cluster", "kernel"}

// ParseStep parses a single command. The text must not have a backend prefix such as [sim], or a comment.
func ParseStep(text string) (Step, error) {
	line, err := ParseLine(text)
	if err == nil && line.NoOp {
		return nil, fmt.Errorf("step %q: want one command without prefix and comment", text)
	}
	return line.Step, err
}

// ParseLine is like ParseStep, but also accepts the prefix [noop].
func ParseLine(text string) (Line, error) {
	p := &parser{name: "step", lines: []string{text}}
	if strings.Contains(text, "\n") {
		return Line{}, fmt.Errorf("step %q: want one line", text)
	}
	lines := p.block(nil, 0)
	if err := p.errors.err(); err != nil {
		return Line{}, err
	}
	if len(lines) != 1 {
		return Line{}, fmt.Errorf("step %q: want one command", text)
	}
	line := lines[0]
	if line.Step == nil || len(line.Only)+len(line.Except) > 0 || line.Comment != "" {
		return Line{}, fmt.Errorf("step %q: want one command without prefix and comment", text)
	}
	return line, nil
}

// MustStep is ParseStep for constant text. It panics if the text is wrong.
func MustStep(text string) Step {
	s, err := ParseStep(text)
	if err != nil {
		panic(err)
	}
	return s
}
