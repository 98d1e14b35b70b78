package subject

import "towtank/scenarios/lang"

// injectedFault is the fault of one fail step on one node.
type injectedFault struct {
	step lang.Fail
	// hits is how often the fault has occurred. It is valid if isCounted is set.
	hits      int
	isCounted bool
	isCleared bool
}

func (f *injectedFault) kills() bool { return f.step.Mode == "die" || f.step.Mode == "die-after" }

func (f *injectedFault) finding() Finding {
	switch node := f.step.Node.Name; {
	case !f.isCounted:
		return Finding{}
	case f.hits == 0 && f.step.Skip > 0:
		return FaultNotMet.Textf("the fault never occurred, because %s made at most %d such operations", node,
			f.step.Skip)
	case f.hits == 0:
		return FaultNotMet.Textf("the fault never occurred, because %s made no such operation", node)
	case f.hits < f.step.Count && !f.isCleared:
		return FaultPartlyMet.Textf("the fault occurred only %d of %d times on %s", f.hits, f.step.Count, node)
	}
	return Finding{}
}

func (n *node) fail(s lang.Fail) Check {
	if !s.Clear {
		f := &injectedFault{step: s}
		n.faults = append(n.faults, f)
		n.mayHaveDied = n.mayHaveDied || f.kills()
		return f.finding
	}
	if len(n.faults) == 0 {
		return n.wrongState("%s has no injected fault, so nothing was cleared")
	}
	for _, f := range n.faults {
		f.isCleared = true
	}
	n.faults = nil
	return nil
}

// CountFaults records how often the injected faults of each node have occurred. Call it before a step that clears
// faults or removes a node, and before the run is judged. The function hits returns the count of each fault that the
// named node has, in the order in which they were injected.
func (c *Conditions) CountFaults(hits func(node string) []int) {
	//determinism:ignore hits only reads
	for name, n := range c.nodes {
		if len(n.faults) == 0 {
			continue
		}
		counts := hits(name)
		if len(counts) != len(n.faults) { // the node was removed
			continue
		}
		for i, f := range n.faults {
			f.hits = counts[i]
			f.isCounted = true
		}
	}
}
