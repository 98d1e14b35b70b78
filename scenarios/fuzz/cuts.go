package fuzz

import (
	"slices"

	"towtank/scenarios/fuzz/stepdeps"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// A run of a long scenario takes seconds, so the shrinker must remove many steps with each of its first runs. A random
// range of steps seldom works, because later steps need its objects. The cuts in this file follow the structure of the
// scenario instead.

// tryTails tries to keep only the last 8, 16, 32, … steps, and the earlier steps that create objects for them: first
// only the objects that these steps mention, and then all that still exist. Such short scenarios run fast, and often
// still reproduce the failure.
func (s *shrinker) tryTails() {
	steps := stepdeps.Read(s.withFailingProbe(s.best))
	for length := 8; length < len(steps)/2 && !s.timedOut(); length *= 2 {
		start := len(steps) - length
		if s.try(s.withLines(tailOf(steps, start, false))) || s.try(s.withLines(tailOf(steps, start, true))) {
			return
		}
	}
}

// tailOf returns the steps from the index start on. Before them come the steps that set up the cluster, those that
// create and change the objects which exist at that point, and a settle. Unless allObjects is set, only the objects
// that the result mentions count.
func tailOf(steps []stepdeps.Step, start int, allObjects bool) (lines []lang.Line) {
	mentioned := map[stepdeps.Object]bool{}
	deleted := map[stepdeps.Object]bool{} // the earlier steps of these objects have left nothing
	isNeeded := func(c stepdeps.Change) bool { return (allObjects || mentioned[c.Object]) && !deleted[c.Object] }
	for i, step := range slices.Backward(steps) {
		if i < start && step.IsDeletion() {
			for _, c := range step.Changes {
				deleted[c.Object] = true
			}
		}
		if i < start && !isSetup(step) && !slices.ContainsFunc(step.Changes, isNeeded) {
			continue
		}
		for _, o := range step.Mentions {
			mentioned[o] = true
		}
		lines = append(lines, lang.Line{Step: step.Step})
		if i == start {
			lines = append(lines, lang.Line{Step: lang.Settle{}})
		}
	}
	slices.Reverse(lines)
	return lines
}

// isSetup reports whether the step describes the cluster as a whole.
func isSetup(step stepdeps.Step) bool {
	switch step.Step.(type) {
	case lang.Option, lang.Nodes, lang.Network:
		return true
	}
	return false
}

// A grouping divides the steps of a scenario into groups that are worth removing together. A group lists the indexes of
// its steps. Groups may overlap.
type grouping func(steps []stepdeps.Step) (groups [][]int)

// dropSteps removes groups of steps, as long as the failure remains. It first tries each half of the groups of every
// grouping, then each quarter, and so on, until no single step can be removed or the time is up.
func (s *shrinker) dropSteps() {
	for parts := 2; !s.timedOut(); parts *= 2 {
		before := len(s.best.Lines)
		for _, g := range []grouping{byCommand, byRound, byObject, byStep} {
			s.dropGroups(g, parts)
		}
		if parts >= before && len(s.best.Lines) == before {
			return
		}
		parts = min(parts, len(s.best.Lines))
	}
}

// dropGroups divides the groups of g into the given number of parts, and tries to remove each part, from the last one.
func (s *shrinker) dropGroups(g grouping, parts int) {
	groups := g(stepdeps.Read(s.best))
	size := (len(groups) + parts - 1) / parts
	for end := len(groups); end > 0 && !s.timedOut(); {
		begin := max(end-size, 0)
		if s.try(s.without(slices.Concat(groups[begin:end]...))) {
			groups = g(stepdeps.Read(s.best))
		}
		end = min(begin, len(groups))
	}
}

// without returns the smallest failing scenario so far, without the steps that have the given indexes.
func (s *shrinker) without(indexes []int) *lang.File {
	isRemoved := func(l lang.Line) bool { return slices.Contains(indexes, l.Number-1) }
	return s.withLines(slices.DeleteFunc(slices.Clone(s.best.Lines), isRemoved))
}

func byStep(steps []stepdeps.Step) (groups [][]int) {
	for i := range steps {
		groups = append(groups, []int{i})
	}
	return groups
}

// byRound groups the steps up to each settle, apart from the setup and the last step.
func byRound(steps []stepdeps.Step) (groups [][]int) {
	var round []int
	for i, step := range steps[:len(steps)-1] {
		if !isSetup(step) {
			round = append(round, i)
		}
		if _, isSettle := step.Step.(lang.Settle); isSettle {
			groups = append(groups, round)
			round = nil
		}
	}
	return groups
}

// byObject groups the steps that mention an object. It leaves out the objects of the last step, and the nodes and the
// namespace default, which most steps mention.
func byObject(steps []stepdeps.Step) [][]int {
	kept := append([]stepdeps.Object{{Kind: kube.KindNamespace, Name: "default"}}, steps[len(steps)-1].Mentions...)
	isKept := func(o stepdeps.Object) bool { return o.Kind == kube.KindNode || slices.Contains(kept, o) }
	return groupBy(steps, func(step stepdeps.Step) []stepdeps.Object {
		return slices.DeleteFunc(slices.Clone(step.Mentions), isKept)
	})
}

// byCommand groups the faults, and the steps of each command that creates no object, such as all probes.
func byCommand(steps []stepdeps.Step) [][]int {
	return groupBy(steps, func(step stepdeps.Step) []string {
		switch step.Step.(type) {
		case lang.Option, lang.Nodes, lang.External, lang.Namespace, lang.Pod, lang.Apply, lang.Settle:
			return nil
		}
		if step.IsFault() {
			return []string{"fault"}
		}
		return []string{lang.Command(step.Step)}
	})
}

// groupBy returns a group for each key that keysOf returns, in the order of their first steps. It leaves out the last
// step.
func groupBy[K comparable](steps []stepdeps.Step, keysOf func(stepdeps.Step) []K) (groups [][]int) {
	indexByKey := map[K]int{}
	for i, step := range steps[:len(steps)-1] {
		for _, key := range keysOf(step) {
			if _, known := indexByKey[key]; !known {
				indexByKey[key] = len(groups)
				groups = append(groups, nil)
			}
			groups[indexByKey[key]] = append(groups[indexByKey[key]], i)
		}
	}
	return groups
}
