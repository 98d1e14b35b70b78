package ownership

import (
	"flag"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strings"
	"testing"

	"towtank/lib/slow"
)

var deep = flag.Bool("deep", false, "also search all runs with three faults and events, which takes minutes")

// TestSearch checks every property in every state that three nodes can reach by following Decide. A failure prints a
// shortest trace, with faults and events in capitals. To include the largest bounds, run:
//
//	go test ./agent/addresses/ownership -run TestSearch -deep -timeout 0 -v
func TestSearch(t *testing.T) {
	lostKinds := []fault{routerLost, apiLost}
	bounds := []struct {
		name      string
		model     model
		minStates int
		maybeSkip func(testing.TB)
	}{
		{"any fault", model{maxFaults: 1, sharedFaults: true}, 4_000, nil},
		{"any fault, with fast statuses", model{maxFaults: 1, fastStatus: true}, 2_000, nil},
		{"an event, with fast statuses", model{maxEvents: 1, fastStatus: true}, 10_000, nil},
		{"two faults, with fast statuses", model{maxFaults: 2, fastStatus: true}, 50_000, slow.Test},
		{"two events", model{maxEvents: 2}, 100_000, nil},
		{"a loss and an event", model{maxFaults: 1, maxEvents: 1, faultKinds: lostKinds}, 50_000, nil},
		{"any two faults", model{maxFaults: 2}, 50_000, nil},
		{"any fault and an event", model{maxFaults: 1, maxEvents: 1, sharedFaults: true}, 1_000_000, slow.Test},
		{"two losses and an event", model{maxFaults: 2, maxEvents: 1, faultKinds: lostKinds}, 1_000_000, slow.Test},
		{"a loss and two events", model{maxFaults: 1, maxEvents: 2, faultKinds: lostKinds}, 1_000_000, needsDeep},
		{"any fault and two events", model{maxFaults: 1, maxEvents: 2}, 1_000_000, needsDeep},
		{"any two faults and an event", model{maxFaults: 2, maxEvents: 1}, 1_000_000, needsDeep},
	}
	for _, b := range bounds {
		for _, failback := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s,failback=%t", b.name, failback), func(t *testing.T) {
				if b.maybeSkip != nil {
					b.maybeSkip(t)
				}
				m := b.model
				m.decide = Decide
				m.failback = failback
				expectNoViolation(t, b.minStates, m)
			})
		}
	}
}

func needsDeep(t testing.TB) {
	if !*deep {
		t.Skip("this search needs many minutes, so it runs only with -deep")
	}
}

// expectNoViolation searches the model m, and fails if it violates a property or has fewer than minStates states.
func expectNoViolation(t *testing.T, minStates int, m model) {
	s := newSearch(m)
	s.run()
	t.Logf("%d states", len(s.origins))
	if len(s.origins) < minStates {
		t.Errorf("the search reached %d states, want at least %d", len(s.origins), minStates)
	}
	for _, p := range slices.Sorted(maps.Keys(s.violations)) {
		t.Errorf("violated: %s\n%s", p, s.violations[p])
	}
}

// stateID numbers the states in the order in which the search finds them.
type stateID int32

const noState stateID = -1

// origin records how the search first reached a state: by the step with the given index from the parent. Without a
// parent, the index refers to starts.
type origin struct {
	parent stateID
	index  int32
}

// search is a breadth-first search. To save memory it keeps only a 64-bit hash of each state that it has left, as the
// TLC model checker does. A trace is rebuilt by replaying its steps.
type search struct {
	model model
	// stopAt is a property whose violation ends the search early, or "".
	stopAt property

	seed    maphash.Seed
	ids     map[uint64]stateID
	origins []origin
	// edges[firstEdge[id]:firstEdge[id+1]] are the states that can follow the state id, if its agents are informed.
	edges     []stateID
	firstEdge []int32
	// violations has a trace for each violated property.
	violations map[property]string
}

func newSearch(m model) *search {
	return &search{
		model:      m,
		seed:       maphash.MakeSeed(),
		ids:        map[uint64]stateID{},
		firstEdge:  []int32{0},
		violations: map[property]string{},
	}
}

func (s *search) run() {
	var level, nextLevel []world
	visit := func(w *world, from origin) stateID {
		hash := maphash.Comparable(s.seed, *w)
		id, isKnown := s.ids[hash]
		if !isKnown {
			id = stateID(len(s.origins))
			s.ids[hash] = id
			s.origins = append(s.origins, from)
			nextLevel = append(nextLevel, *w)
		}
		return id
	}
	for i := range starts {
		visit(&starts[i].world, origin{noState, int32(i)})
	}
	var list stepList
	var id stateID
	for len(nextLevel) > 0 {
		level, nextLevel = nextLevel, level[:0]
		for i := range level {
			s.model.expand(&level[i], &list)
			s.check(id, &list)
			for k := range list.steps {
				next := visit(&list.steps[k].next, origin{id, int32(k)})
				if list.isInformed && k < list.numOwn {
					s.edges = append(s.edges, next)
				}
			}
			s.firstEdge = append(s.firstEdge, int32(len(s.edges)))
			id++
		}
		if s.violations[s.stopAt] != "" {
			return
		}
	}
	s.checkSettles()
}

func (s *search) check(id stateID, list *stepList) {
	checkState(list.from, list.delay, func(p property) { s.record(p, id) })
	for k := range list.numOwn {
		checkStep(list.from, &list.steps[k], func(p property) { s.record(p, id, list.steps[k]) })
	}
}

// checkSettles looks for a cycle. After the last fault or event, the agents become informed and stay so. If no cycle
// exists among such states, every run ends in a state without steps, which checkState has judged.
func (s *search) checkSettles() {
	isDone := make([]bool, len(s.origins))
	isOnPath := make([]bool, len(s.origins))
	var path []stateID
	var walk func(id stateID)
	walk = func(id stateID) {
		if isDone[id] || s.violations[settles] != "" {
			return
		}
		path = append(path, id)
		if isOnPath[id] {
			s.recordCycle(path[slices.Index(path, id):])
			return
		}
		isOnPath[id] = true
		for _, next := range s.edges[s.firstEdge[id]:s.firstEdge[id+1]] {
			walk(next)
		}
		path = path[:len(path)-1]
		isDone[id] = true
	}
	for id := range s.origins {
		walk(stateID(id))
	}
}

// recordCycle records a violation of settles. The cycle begins and ends with the same state.
func (s *search) recordCycle(cycle []stateID) {
	w, _ := s.replay(cycle[0])
	steps := []step{{node: noNode, text: "and then for ever:"}}
	for i, next := range cycle[1:] {
		var list stepList
		s.model.expand(&w, &list)
		taken := list.steps[slices.Index(s.edges[s.firstEdge[cycle[i]]:], next)]
		steps = append(steps, taken)
		w = taken.next
	}
	s.record(settles, cycle[0], steps...)
}

// record keeps the first violation of each property. Its trace leads to the state id, and goes on with the given steps.
func (s *search) record(p property, id stateID, more ...step) {
	if s.violations[p] != "" {
		return
	}
	_, steps := s.replay(id)
	var lines []string
	for _, st := range append(steps, more...) {
		lines = append(lines, strings.TrimSpace(st.node.String()+" "+st.text))
	}
	s.violations[p] = strings.Join(lines, "\n")
}

// replay returns the state id and a shortest sequence of steps to it. The first step describes the start.
func (s *search) replay(id stateID) (world, []step) {
	from := s.origins[id]
	if from.parent == noState {
		start := starts[from.index]
		return start.world, []step{{node: noNode, text: start.name}}
	}
	parent, steps := s.replay(from.parent)
	var list stepList
	s.model.expand(&parent, &list)
	last := list.steps[from.index]
	return last.next, append(steps, last)
}
