package fuzz

import (
	"fmt"
	"slices"
	"time"

	"towtank/scenarios/lang"
)

// ShrinkOptions says what Shrink has to keep, and how long it may take.
type ShrinkOptions struct {
	Seed uint64
	// On runs the candidates; nil: the simulator.
	On Backend
	// Target is a finding of the sort to keep; nil stands for the first one of the scenario.
	Target *Finding
	// Within is how long it may take; 0 stands for DefaultShrink.
	Within time.Duration
	// Progress, if set, is called after each candidate, with the number of runs so far and the steps of the smallest
	// scenario.
	Progress func(runs, steps int)
	// Without is as in Config.
	Without string
}

// DefaultShrink is how long Shrink may take by default.
const DefaultShrink = 60 * time.Second

// Shrunk is the smallest scenario that was found to fail in the same way.
type Shrunk struct {
	File     *lang.File
	Seed     uint64 // with which it fails
	Finding  Finding
	Steps    int  // how many steps it has
	From     int  // how many steps the original has up to the failure
	Runs     int  // how many candidates were run
	Complete bool // no single step or word can be left out any more; false if the time was up
}

// Shrink makes a failing scenario smaller: it leaves out steps, then words of steps and parts of manifests, as long as
// a finding of the same sort remains. It is an error if nothing fails to begin with.
func Shrink(f *lang.File, o ShrinkOptions) (*Shrunk, error) {
	if o.Within <= 0 {
		o.Within = DefaultShrink
	}
	s := &shrinker{opts: o, deadline: time.Now().Add(o.Within)}
	flat, err := flatten(f)
	if err != nil {
		return nil, err
	}
	s.best = flat
	run := s.run(flat, o.Seed, func(x *Finding) bool { return o.Target == nil || x.Same(o.Target) })
	if len(run.Findings) == 0 {
		if run.Wrong != nil {
			return nil, run.Wrong
		}
		return nil, fmt.Errorf("%s: nothing fails with seed %d", f.Name, o.Seed)
	}
	s.finding = run.Findings[len(run.Findings)-1]
	if o.Target != nil && !s.finding.Same(o.Target) {
		return nil, fmt.Errorf("%s: with seed %d there is no finding %q", f.Name, o.Seed, o.Target.Key())
	}
	out := &Shrunk{Seed: o.Seed}
	s.truncate()
	out.From = len(s.best.Lines)
	s.tryTail()
	s.dropSteps()
	s.simplify()
	s.dropSteps()
	s.addExpectation()
	s.tryLowSeeds()
	out.File = s.best
	out.Finding = s.finding
	out.Steps = len(s.best.Lines)
	out.Runs = s.runs
	out.Seed = s.opts.Seed
	out.Complete = !s.timedOut()
	out.File.Name = f.Name
	return out, nil
}

// shrinker is a search for a smaller scenario.
type shrinker struct {
	opts     ShrinkOptions
	deadline time.Time
	best     *lang.File
	finding  Finding // of best
	runs     int
}

func (s *shrinker) timedOut() bool { return time.Now().After(s.deadline) }

// flatten unrolls the loops of a scenario, so that every line has one step, and can be left out by itself.
func flatten(f *lang.File) (*lang.File, error) {
	list, err := f.Expand()
	if err != nil {
		return nil, err
	}
	out := &lang.File{Name: f.Name}
	for i := range list {
		in := &list[i]
		if !in.RunsOn("sim") {
			continue
		}
		if _, ok := in.Step.(lang.BackendList); ok {
			continue
		}
		out.Lines = append(out.Lines, lang.Line{Step: unrollStep(out, in, i)})
	}
	if len(out.Files) == 0 {
		out.Files = slices.Clone(f.Files)
	} else {
		out.Files = append(out.Files, f.Files...)
	}
	return renumberAndPrune(out), nil
}

// unrollStep returns the i-th step. If it comes from a loop and uses a manifest, it gets a copy of its own, with the
// variables of the loop filled in.
func unrollStep(out *lang.File, in *lang.Instance, i int) lang.Step {
	copyManifest := func(name string) string {
		data, ok := in.Data(name)
		if !ok || len(in.Iter) == 0 {
			return name
		}
		unique := fmt.Sprintf("%d-%s", i+1, name)
		out.Files = append(out.Files, lang.Manifest{Name: unique, Data: data})
		return unique
	}
	switch st := in.Step.(type) {
	case lang.Apply:
		st.File = copyManifest(st.File)
		return st
	case lang.Delete:
		if st.File != "" {
			st.File = copyManifest(st.File)
		}
		return st
	case lang.CNI:
		if st.Conf != "" {
			st.Conf = copyManifest(st.Conf)
		}
		return st
	}
	return in.Step
}

// renumberAndPrune numbers the lines, and removes manifests that no step uses.
func renumberAndPrune(f *lang.File) *lang.File {
	used := map[string]bool{}
	for i := range f.Lines {
		f.Lines[i].Number = i + 1
		switch st := f.Lines[i].Step.(type) {
		case lang.Apply:
			used[st.File] = true
		case lang.Delete:
			used[st.File] = true
		case lang.CNI:
			used[st.Conf] = true
		}
	}
	f.Files = slices.DeleteFunc(slices.Clone(f.Files), func(m lang.Manifest) bool { return !used[m.Name] })
	return f
}

// withLines returns a copy of the best scenario with other lines.
func (s *shrinker) withLines(lines []lang.Line) *lang.File {
	return renumberAndPrune(&lang.File{Name: s.best.Name, Lines: slices.Clone(lines), Files: s.best.Files})
}

// maxRepairs is how often steps that have become wrong are removed from one candidate, see try.
const maxRepairs = 30

// try runs a candidate. If it fails in the same way, it is the best one from now on. Steps that are wrong without those
// left out, such as deleting a Pod that was never made, are removed as well.
func (s *shrinker) try(f *lang.File) bool {
	for range maxRepairs {
		if s.timedOut() {
			return false
		}
		s.runs++
		run := s.run(f, s.opts.Seed, func(x *Finding) bool { return x.Same(&s.finding) })
		if s.opts.Progress != nil {
			s.opts.Progress(s.runs, len(s.best.Lines))
		}
		if run.Wrong == nil {
			return s.accept(f, run)
		}
		lines := slices.Clone(f.Lines)
		for i := range lines {
			if slices.Contains(run.WrongLines, i+1) {
				lines[i].Step = nil
			}
		}
		lines = slices.DeleteFunc(lines, func(l lang.Line) bool { return l.Step == nil })
		if len(lines) == len(f.Lines) || len(lines) == 0 {
			return false
		}
		f = renumberAndPrune(&lang.File{Name: f.Name, Lines: lines, Files: f.Files})
	}
	return false
}

func (s *shrinker) accept(f *lang.File, run *Run) bool {
	if len(run.Findings) == 0 {
		return false
	}
	last := run.Findings[len(run.Findings)-1]
	if !last.Same(&s.finding) {
		return false
	}
	s.best = f
	s.finding = last
	s.truncate()
	return true
}

// truncate removes everything after the failing step.
func (s *shrinker) truncate() {
	if n := s.finding.Line; n > 0 && n < len(s.best.Lines) {
		s.best = s.withLines(s.best.Lines[:n])
	}
}

// tryTail tries the setup, up to the first settle, with only the last few steps. That is often enough, and short
// candidates run fast.
func (s *shrinker) tryTail() {
	lines := s.best.Lines
	setup := slices.IndexFunc(lines, func(l lang.Line) bool { _, ok := l.Step.(lang.Settle); return ok }) + 1
	for k := 4; setup+k < len(lines) && !s.timedOut(); k *= 2 {
		if s.try(s.withLines(slices.Concat(lines[:setup], lines[len(lines)-k:]))) {
			return
		}
	}
}

// dropSteps leaves out steps, first many at once, until no single one can be left out.
func (s *shrinker) dropSteps() {
	for size := max(len(s.best.Lines)/2, 1); ; {
		changed := false
		for end := len(s.best.Lines); end > 0 && !s.timedOut(); {
			begin := max(end-size, 0)
			lines := slices.Concat(s.best.Lines[:begin], s.best.Lines[end:])
			if len(lines) > 0 && s.try(s.withLines(lines)) {
				changed = true
				end = min(begin, len(s.best.Lines))
				continue
			}
			end = begin
		}
		switch {
		case s.timedOut(), size == 1 && !changed:
			return
		case size > 1:
			size = max(min(size, len(s.best.Lines))/2, 1)
		}
	}
}

// addExpectation writes what the reference model expects into the probe that has failed, so that the scenario also fails
// where no model checks it.
func (s *shrinker) addExpectation() {
	last := len(s.best.Lines) - 1
	if s.finding.Want == "" || last < 0 {
		return
	}
	step, err := lang.ParseStep(s.best.Lines[last].Step.String() + " " + s.finding.Want)
	if err != nil {
		return
	}
	f := s.withLines(s.best.Lines)
	f.Lines[last].Step = step
	run := s.run(f, s.opts.Seed, nil)
	for _, x := range run.Findings {
		if x.Line == last+1 && x.What == "expectation of probe" {
			s.best = f
			s.finding = x
			return
		}
	}
}

// maxLowSeed is the highest seed that commonSeed tries.
const maxLowSeed = 8

// tryLowSeeds looks for a low seed with which the scenario fails as well: those are the ones that people and tests run
// with.
func (s *shrinker) tryLowSeeds() {
	for seed := uint64(1); seed <= maxLowSeed && seed < s.opts.Seed; seed++ {
		run := s.run(s.best, seed, func(x *Finding) bool { return x.Same(&s.finding) })
		if n := len(run.Findings); n > 0 && run.Findings[n-1].Same(&s.finding) {
			s.opts.Seed = seed
			return
		}
	}
}

func (s *shrinker) run(f *lang.File, seed uint64, until func(*Finding) bool) *Run {
	return Do(f, RunOptions{On: s.opts.On, Without: s.opts.Without, Seed: seed, Until: until})
}
