package node

import (
	"maps"
	"slices"

	"towtank/internal/invariant"
	"towtank/sim"
)

// This file has the part of invariant 2 that is about a sim.Program such as kube-proxy: the agent leaves its objects
// alone. They are compared apart from the other foreign objects, so that the program's writes excuse no other change.

// programState is what the program of a node has written there.
type programState struct {
	objects     map[string]bool // lines of Node.Foreign
	handVersion int             // the node's HandVersion when they were last seen
}

func setOf(lines []string) map[string]bool {
	set := make(map[string]bool, len(lines))
	for _, line := range lines {
		set[line] = true
	}
	return set
}

// ProgramWrites makes a write of the program, and notes what it changes.
func (c *Checker) ProgramWrites(n *sim.Node, write func() error) error {
	s := c.recordOf(n)
	before := setOf(n.Foreign())
	c.checkProgramObjects(n, before)
	err := write()
	after := setOf(n.Foreign())
	if s.program.objects == nil {
		s.program.objects = map[string]bool{}
	}
	maps.DeleteFunc(s.program.objects, func(line string, _ bool) bool { return !after[line] })
	s.foreign = slices.DeleteFunc(s.foreign, func(line string) bool { return before[line] && !after[line] })
	maps.DeleteFunc(after, func(line string, _ bool) bool { return before[line] })
	maps.Copy(s.program.objects, after)
	s.factEvents++
	return err
}

// checkProgramObjects notes a failure if objects of the program are gone, and nobody has changed the node by hand.
func (c *Checker) checkProgramObjects(n *sim.Node, now map[string]bool) {
	p := &c.recordOf(n).program
	var gone []string
	maps.DeleteFunc(p.objects, func(line string, _ bool) bool {
		if !now[line] {
			gone = append(gone, "gone: "+line)
		}
		return !now[line]
	})
	if len(gone) > 0 && p.handVersion == n.HandVersion() {
		slices.Sort(gone)
		c.judge.Decide(foreignRule, invariant.Listed(n.Name(), "foreign objects changed", gone))
	}
	p.handVersion = n.HandVersion()
}

// withoutProgram checks the objects of the program among the foreign objects of a node, and returns the others.
func (c *Checker) withoutProgram(n *sim.Node, foreign []string) []string {
	own := c.recordOf(n).program.objects
	if len(own) == 0 {
		return foreign
	}
	c.checkProgramObjects(n, setOf(foreign))
	return slices.DeleteFunc(foreign, func(line string) bool { return own[line] })
}
