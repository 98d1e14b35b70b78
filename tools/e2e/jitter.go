//go:build linux

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"towtank/scenarios/lang"
)

// minExpiryAdvance is the shortest advance step that is treated as a wait for a timeout. Shorter steps mostly let
// traffic flow.
const minExpiryAdvance = 5 * time.Second

// isDisruptive reports whether the step kills, restarts, pauses or expires something.
func isDisruptive(s lang.Instance) bool {
	switch step := s.Step.(type) {
	case lang.Agent, lang.Protocol, lang.OVS, lang.Fail, lang.Watch, lang.Partition,
		lang.NodeDown, lang.NodeUp, lang.NodeDrain, lang.NodeShutdown, lang.NodeRemove, lang.APIRestore,
		lang.PodStop, lang.PodDelete, lang.PodTerminate, lang.NamespaceTerminate:
		return true
	case lang.Advance:
		return step.Duration >= minExpiryAdvance
	}
	return false
}

// jitterTests returns the tests that run with varied timing. The seed shuffles them, so that a run which is shorter
// than one rotation samples all directories and suites.
func jitterTests(tests []test, seed int64) []test {
	tests = slices.DeleteFunc(slices.Clone(tests), func(t test) bool { return !t.suitsJitter || t.estimate == 0 })
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	random.Shuffle(len(tests), func(i, j int) { tests[i], tests[j] = tests[j], tests[i] })
	return tests
}

// rotation is a schedule that starts its tests round-robin, each run with the next seed. A skipped run does not count,
// and its test leaves the rotation.
type rotation struct {
	// tests has the test whose turn is next at the front.
	tests    []test
	nextSeed int64
	// wanted is the number of runs that should pass or fail, and counted is the number that did.
	wanted, counted int
	running         int
}

func (r *rotation) next() (test, bool) {
	if len(r.tests) == 0 || r.counted+r.running >= r.wanted {
		return test{}, false
	}
	t := r.tests[0]
	r.tests = append(r.tests[1:], t)
	t.seed = r.nextSeed
	r.nextSeed++
	r.running++
	return t, true
}

func (r *rotation) finish(done result) string {
	r.running--
	if done.verdict == skipped {
		r.tests = slices.DeleteFunc(r.tests, func(t test) bool { return t.name == done.name })
	} else {
		r.counted++
	}
	return fmt.Sprintf("%d/%d", r.counted, r.wanted)
}

// runJittered runs tests round-robin until runs of them have passed or failed, or all tests were skipped. The runs have
// consecutive seeds, starting at firstSeed. It then repeats the failed runs, and returns all results.
func (q *queue) runJittered(ctx context.Context, tests []test, runs int, firstSeed int64) []result {
	r := &rotation{tests: slices.Clone(tests), nextSeed: firstSeed, wanted: runs}
	var results []result
	// One of the last runs may be skipped after runTogether has stopped starting tests.
	for r.counted < runs && len(r.tests) > 0 && ctx.Err() == nil {
		results = append(results, q.runTogether(ctx, r)...)
	}
	q.repeatFailures(ctx, results)
	return results
}
