package node

import (
	"maps"
	"slices"

	"towtank/internal/scenarios/invariant"
	"towtank/sim"
)

// This file checks the part of invariant 2 that concerns a sim.Program such as kube-proxy: the agent must not touch the
// program's objects. They are compared separately from the other foreign objects, so that the program's writes do not
// hide other changes.

// programState tracks the objects that the sim.Program of a node has written.
type programState struct {
	objects     map[string]bool // lines of Node.Foreign
	handVersion int             // the node's HandVersion when the objects were last checked
}

func setOf(lines []string) map[string]bool {
	set := make(map[string]bool, len(lines))
	for _, line := range lines {
		set[line] = true
	}
	return set
}

// ProgramWrites calls write, which performs a write of the sim.Program on n, and records the objects that it adds and
// removes. It returns the error of write.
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

// checkProgramObjects reports a failure if an object of the program is missing from now, the node's current foreign
// objects, unless the node was changed by hand. It stops tracking the missing objects.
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
		c.judge.Decide(foreignRule, invariant.ListFailure(n.Name(), "foreign objects changed", gone))
	}
	p.handVersion = n.HandVersion()
}

// withoutProgram removes the objects of the sim.Program from foreign, and returns the rest. It also checks that none of
// the program's objects has disappeared.
func (c *Checker) withoutProgram(n *sim.Node, foreign []string) []string {
	own := c.recordOf(n).program.objects
	if len(own) == 0 {
		return foreign
	}
	c.checkProgramObjects(n, setOf(foreign))
	return slices.DeleteFunc(foreign, func(line string) bool { return own[line] })
}
