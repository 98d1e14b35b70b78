package fuzz

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"towtank/scenarios/fuzz/stepdeps"
	"towtank/scenarios/judge/invariant/addresses"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// maxRepairs limits how many times shrinker.try runs one candidate.
const maxRepairs = 3

// try runs the smaller scenario f, and reports whether it still has the original failure, and no earlier one. If so, f
// becomes s.best, without the steps after the failure. It returns false once the time limit has passed.
//
// Some earlier steps may fail or have become invalid, such as the deletion of a Pod that is no longer created. If the
// original failure still follows, try removes those steps and runs the scenario again.
func (s *shrinker) try(f *lang.File) bool {
	f = s.withFailingProbe(f)
	for range maxRepairs {
		if s.timedOut() || !s.isWorthRunning(f) {
			return false
		}
		s.runs++
		t := s.run(f, s.opts.Seed)
		if s.opts.Progress != nil {
			s.opts.Progress(s.runs, len(s.best.Lines))
		}
		if t.finding == nil {
			return false
		}
		if len(t.failedLines) == 0 {
			return s.accept(f, t)
		}
		hasFailed := func(l lang.Line) bool { return slices.Contains(t.failedLines, l.Number) }
		lines := slices.DeleteFunc(slices.Clone(f.Lines), hasFailed)
		f = renumberAndPrune(&lang.File{Name: f.Name, Lines: lines, Files: f.Files})
	}
	return false
}

// withFailingProbe appends a probe to f that repeats the connection which has violated an invariant. The invariants try
// only a sample of connections, so almost any cut of a large scenario would hide the failure. If they find it before
// the probe, shrinker.truncate removes the probe again.
func (s *shrinker) withFailingProbe(f *lang.File) *lang.File {
	if s.finding.connection == nil || len(f.Lines) == 0 {
		return f
	}
	if _, isSettle := f.Lines[len(f.Lines)-1].Step.(lang.Settle); !isSettle {
		return f
	}
	lines := append(slices.Clone(f.Lines), lang.Line{Step: *s.finding.connection})
	return renumberAndPrune(&lang.File{Name: f.Name, Lines: lines, Files: f.Files})
}

// isWorthRunning reports whether the candidate f is new, and has the steps that the failed expectation depends on.
func (s *shrinker) isWorthRunning(f *lang.File) bool {
	text := f.Format()
	digest := sha256.Sum256(text)
	if len(f.Lines) == 0 || s.tried[digest] || bytes.Equal(text, s.best.Format()) {
		return false
	}
	s.tried[digest] = true
	return s.dependencies == nil || s.dependencies.KeptIn(stepdeps.OfLast(f))
}

// accept makes f the smallest scenario so far, if the failure of its trial t is as justified as the original one.
func (s *shrinker) accept(f *lang.File, t *trial) bool {
	if s.dependencies != nil && (t.finding.Line != len(f.Lines) || !slices.Equal(t.witnessed(f), s.witnessed)) {
		return false
	}
	if s.passesLater(f, *t.finding) != s.temporary {
		return false
	}
	s.best = f
	s.finding = *t.finding
	s.truncate()
	return true
}

// trial is one run of a candidate. It is the runner.Observer of that run.
type trial struct {
	runner.Discard
	shrinker *shrinker
	world    *sim.World
	// finding is the original failure, or nil if the run did not get there.
	finding *Finding
	// failedLines are the numbers of the earlier steps that have failed or are invalid.
	failedLines []int
	// otherViolationAt is the line at which another invariant was violated, or 0.
	otherViolationAt int
	// resultByLine describes the result of each step, if the shrinker has dependencies to keep.
	resultByLine map[int]string
}

// run runs the candidate f up to the original failure.
func (s *shrinker) run(f *lang.File, seed uint64) *trial {
	t := &trial{shrinker: s, resultByLine: map[int]string{}}
	o := s.runOptions(seed, t.isOver)
	o.Observer = t
	o.Hook = func(w *sim.World) { t.world = w }
	o.With = func(opts runner.Options) runner.Options {
		opts.AskModel = true
		opts.SurviveInvalidSteps = true
		return opts
	}
	run := Do(f, o)
	// The run has already ended at a panic or an error of the simulator, so isOver has not seen those.
	if n := len(run.Findings); n > 0 && t.finding == nil && s.isOriginal(&run.Findings[n-1]) {
		t.finding = &run.Findings[n-1]
	}
	return t
}

// isOver records the finding x, and reports whether it is the original failure.
func (t *trial) isOver(x *Finding) bool {
	switch {
	case t.shrinker.isOriginal(x):
		t.finding = x
	case slices.ContainsFunc(t.shrinker.earlier, func(e Finding) bool { return e.Same(x) }):
	case x.isViolation:
		t.otherViolationAt = x.Line
	default:
		t.failedLines = append(t.failedLines, x.Line)
	}
	return t.finding != nil
}

// Step ends the run once a step has violated only other invariants than the original one. Such a scenario may show
// another bug, and go on failing when the original one is fixed.
func (t *trial) Step(s runner.Step) {
	if t.otherViolationAt != 0 && s.Line > t.otherViolationAt {
		panic(errStopRun)
	}
	if t.shrinker.dependencies == nil {
		return
	}
	result := fmt.Sprintln(s.Got.Verdict, slices.Sorted(maps.Keys(s.Got.Backends)), s.Got.Via)
	if t.world != nil && len(t.world.Nodes()) > 0 {
		result += fmt.Sprint(addresses.Holders(history.New(t.world)))
	}
	t.resultByLine[s.Line] = result
}

// witnessed returns the results of the steps of f that a smaller scenario must repeat; see stepdeps.Dependencies.
func (t *trial) witnessed(f *lang.File) (results []string) {
	for _, i := range stepdeps.OfLast(f).Witnesses {
		results = append(results, t.resultByLine[i+1])
	}
	return results
}
