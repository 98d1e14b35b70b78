package fuzz

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"towtank/scenarios/fuzz/stepdeps"
	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// ShrinkOptions configures which failure Shrink preserves, and how long it may take.
type ShrinkOptions struct {
	Seed uint64
	// On is the backend that runs the candidates; nil means the simulator.
	On Backend
	// Target is the failure to preserve, compared by Finding.Same. If it is nil, the scenario's first finding is
	// preserved.
	Target *Finding
	// Within is the time limit; 0 means DefaultShrink.
	Within time.Duration
	// Progress, if set, is called after each candidate, with the number of runs so far and the number of steps in the
	// smallest failing scenario.
	Progress func(runs, steps int)
	// Without lists the invariant exemptions to turn off; see Config.Without.
	Without string
}

// DefaultShrink is how long Shrink may take by default.
const DefaultShrink = 60 * time.Second

// Shrunk is the result of Shrink: the smallest scenario it found that still has the original failure.
type Shrunk struct {
	File     *lang.File
	Seed     uint64 // a seed with which File fails
	Finding  Finding
	Steps    int  // the number of steps in File
	From     int  // how many steps the original has up to the failure
	Runs     int  // how many candidates were run
	Complete bool // true if shrinking finished before the time limit
}

// Shrink makes a failing scenario smaller. It removes steps, and then options of steps and parts of manifests, as long
// as the same failure remains (see Finding.Same) and nothing fails before it. Shrink returns an error if f does not
// fail, or does not have the failure o.Target.
//
// A violated invariant must also keep its rule, and the way in which its connection ends.
//
// A failed expectation must also keep its reason, the objects on the packet's path, and the place where the packet
// ends. If the reference model agrees with the expectation, it must still do so. If the model cannot tell, the steps
// that the expectation depends on stay as they are.
func Shrink(f *lang.File, o ShrinkOptions) (*Shrunk, error) {
	if o.Within <= 0 {
		o.Within = DefaultShrink
	}
	s := &shrinker{opts: o, deadline: time.Now().Add(o.Within), tried: map[[sha256.Size]byte]bool{}}
	flat, err := flatten(f)
	if err != nil {
		return nil, err
	}
	s.best = flat
	run := Do(flat, s.runOptions(o.Seed, func(x *Finding) bool { return o.Target == nil || x.Same(o.Target) }))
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
	s.earlier = run.Findings[:len(run.Findings)-1]
	s.temporary = s.passesLater(flat, s.finding)
	out := &Shrunk{Seed: o.Seed}
	s.truncate()
	out.From = len(s.best.Lines)
	if s.finding.cause.opinion.IsOpen() {
		s.dependencies = stepdeps.OfLast(s.best)
		s.witnessed = s.run(s.best, o.Seed).witnessed(s.best)
	}
	s.dropExpectations()
	s.tryTails()
	s.dropSteps()
	s.simplify()
	s.dropSteps()
	s.tryLowSeeds()
	s.addExpectation()
	out.File = s.best
	out.Finding = s.finding
	out.Steps = len(s.best.Lines)
	out.Runs = s.runs
	out.Seed = s.opts.Seed
	out.Complete = !s.timedOut()
	out.File.Name = f.Name
	return out, nil
}

// shrinker holds the state of a search for a smaller failing scenario.
type shrinker struct {
	opts      ShrinkOptions
	deadline  time.Time
	best      *lang.File
	finding   Finding   // the failure of best
	earlier   []Finding // the failures before ShrinkOptions.Target, which a candidate may have too
	temporary bool      // the original failure ends by itself; see passesLater
	// dependencies is set if the failure is an expectation that the reference model can neither confirm nor refute.
	// witnessed then holds the results of its witnesses.
	dependencies *stepdeps.Dependencies
	witnessed    []string
	tried        map[[sha256.Size]byte]bool // the digests of the candidates so far
	runs         int
}

// isOriginal reports whether x is the failure that is being shrunk, with the same cause.
func (s *shrinker) isOriginal(x *Finding) bool {
	return x.Same(&s.finding) && x.cause == s.finding.cause
}

func (s *shrinker) timedOut() bool { return time.Now().After(s.deadline) }

// flatten returns a copy of the scenario f with its loops unrolled, so that every line has one step and can be removed
// individually. The copy omits the steps that do not run in the simulator, and any line that lists the supported
// backends.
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

// unrollStep returns the step of one unrolled line, whose index is i. A step inside a loop may use a manifest that
// contains loop variables. In that case, unrollStep adds a copy of the manifest with the variables substituted to
// out.Files, and the returned step refers to the copy.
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

// renumberAndPrune numbers the lines of f from 1, removes the manifests that no step uses, and returns f.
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

// withLines returns a new scenario that consists of the given lines and the manifests that they use. The name and the
// manifests come from the smallest failing scenario so far.
func (s *shrinker) withLines(lines []lang.Line) *lang.File {
	return renumberAndPrune(&lang.File{Name: s.best.Name, Lines: slices.Clone(lines), Files: s.best.Files})
}

// truncate removes the steps after the failing step from s.best, the smallest failing scenario so far.
func (s *shrinker) truncate() {
	if n := s.finding.Line; n > 0 && n < len(s.best.Lines) {
		s.best = s.withLines(s.best.Lines[:n])
	}
}

// addExpectation appends an "expect" clause to the failing probe, with the result that the reference model predicted.
// The scenario then also fails when it runs without the model. The change is kept only if the new clause does fail, and
// the model allows no other result, such as a denial by a policy.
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
	for _, x := range Do(f, s.runOptions(s.opts.Seed, nil)).Findings {
		opinion := x.cause.opinion
		if x.Line == last+1 && x.What == "expectation of probe" && opinion != failure.Doubts &&
			opinion != failure.Contradicts {
			s.best = f
			s.finding = x
			s.finding.Opinion = failure.Agrees // the clause is the model's own
			return
		}
	}
}

// maxLowSeed is the highest seed that tryLowSeeds tries.
const maxLowSeed = 8

// tryLowSeeds switches to the lowest seed, up to maxLowSeed, with which the shrunk scenario still has the same failure.
// People and tests usually run with low seeds. The seed stays if the expectation may depend on it.
func (s *shrinker) tryLowSeeds() {
	for seed := uint64(1); seed <= maxLowSeed && seed < s.opts.Seed && s.dependencies == nil; seed++ {
		if t := s.run(s.best, seed); t.finding != nil && len(t.failedLines) == 0 {
			s.opts.Seed = seed
			return
		}
	}
}

// runOptions returns the options of a run that asks the reference model about each failed expectation.
func (s *shrinker) runOptions(seed uint64, until func(*Finding) bool) RunOptions {
	askModel := func(opts runner.Options) runner.Options {
		opts.AskModel = true
		return opts
	}
	return RunOptions{On: s.opts.On, Without: s.opts.Without, Seed: seed, Until: until, With: askModel}
}
