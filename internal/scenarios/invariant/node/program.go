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

// programState tracks the objects that another program on a node, such as kube-proxy, has written (see sim.Program).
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

// ProgramWrites wraps one write by another program on node n, such as kube-proxy. It calls the function write, records
// the objects that the call adds and removes, and returns the call's error.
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

// checkProgramObjects reports a failure if an object that another program, such as kube-proxy, has written on node n is
// gone. The set now holds the node's current objects that are not Towtank's. There is no failure if the node was
// changed by hand. In either case, the missing objects are no longer tracked.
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

// withoutProgram returns the list foreign without the objects that the sim.Program of node n, such as kube-proxy, has
// written. The list holds the node's objects that are not Towtank's, and is modified in place. withoutProgram also
// checks that none of the program's objects has disappeared.
func (c *Checker) withoutProgram(n *sim.Node, foreign []string) []string {
	own := c.recordOf(n).program.objects
	if len(own) == 0 {
		return foreign
	}
	c.checkProgramObjects(n, setOf(foreign))
	return slices.DeleteFunc(foreign, func(line string) bool { return own[line] })
}
