package node

import (
	"maps"
	"slices"

	"towtank/lib/lists"
	"towtank/scenarios/judge/invariant"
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

// ProgramWrites wraps one write by another program on node n, such as kube-proxy. It calls doWrite, records the objects
// that the call adds and removes, and returns the call's error.
func (c *Checker) ProgramWrites(n *sim.Node, doWrite func() error) error {
	s := c.recordOf(n)
	before := setOf(n.Foreign())
	c.checkProgramObjects(n, before)
	err := doWrite()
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

// checkProgramObjects checks that node n still has the objects that another program, such as kube-proxy, has written
// there. foreignObjects holds all objects now on the node that are not Towtank's. A missing object is a failure, unless
// the node was changed manually since the last call. In both cases, the object is no longer tracked afterwards.
func (c *Checker) checkProgramObjects(n *sim.Node, foreignObjects map[string]bool) {
	p := &c.recordOf(n).program
	var missing []string
	maps.DeleteFunc(p.objects, func(line string, _ bool) bool {
		if !foreignObjects[line] {
			missing = append(missing, line)
		}
		return !foreignObjects[line]
	})
	if c.recordOf(n).mayRemoveKubeProxy {
		missing = WithoutRemovedKubeProxy(missing, slices.Sorted(maps.Keys(foreignObjects)))
	}
	gone := lists.Changes(missing, nil)
	if len(gone) > 0 && p.handVersion != n.HandVersion() {
		c.judge.Record(foreignRule, invariant.NotJudged(invariant.TypedCommand))
	} else if len(gone) > 0 {
		slices.Sort(gone)
		c.judge.Record(foreignRule, invariant.Decide(invariant.ListFailure(n.Name(), "foreign objects changed", gone)))
	}
	p.handVersion = n.HandVersion()
}

// withoutProgram removes from foreignObjects the objects that another program, such as kube-proxy, has written on node
// n. It modifies the slice in place and returns it. foreignObjects must list all of the node's objects that are not
// Towtank's. withoutProgram also checks that none of the program's objects has disappeared.
func (c *Checker) withoutProgram(n *sim.Node, foreignObjects []string) []string {
	own := c.recordOf(n).program.objects
	if len(own) == 0 {
		return foreignObjects
	}
	c.checkProgramObjects(n, setOf(foreignObjects))
	return slices.DeleteFunc(foreignObjects, func(line string) bool { return own[line] })
}
