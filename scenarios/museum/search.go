package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"towtank/scenarios/museum/mutant"
)

// scenarioDirByArea maps the feature area of a planted bug to the directory of the scenarios that are most likely to
// catch the bug.
var scenarioDirByArea = map[string]string{"Egress": "egress", "Services": "services", "Pods": "pods", "OVS": "restart",
	"Restart": "restart", "Policies": "policies", "Encryption": "encryption", "Domains": "domains"}

// search looks for scenarios and fuzzing seeds that catch planted bugs (mutants).
type search struct {
	*options
	program       string   // the path of the worker binary
	files         []string // all scenario files, relative to the root
	hints         hints
	passedControl sync.Map // the set of trials that have passed without a mutant
}

func newSearch(o *options) (s *search, err error) {
	s = &search{options: o}
	if s.program, err = filepath.Abs(filepath.Join(o.root, "bin", "museum")); err != nil {
		return nil, err
	}
	if s.hints, err = readHints(o.root); err != nil {
		return nil, err
	}
	return s, fs.WalkDir(os.DirFS(o.root), "scenarios", func(path string, _ fs.DirEntry, err error) error {
		if path == "scenarios/judge/testdata/fails" { // these fail without a planted bug
			return fs.SkipDir
		}
		if strings.HasSuffix(path, ".scenario") {
			s.files = append(s.files, path)
		}
		return err
	})
}

// try looks for a scenario and a fuzzing seed that catch the planted bug m. It first tries the likely scenarios and
// seeds. If these miss the bug, it tries the remaining ones, unless the bug is marked as undetectable (m.Survives). If
// m.BySeeds is set, it tries the remaining seeds even after a scenario has caught the bug.
func (s *search) try(ctx context.Context, m *mutant.Mutant) (*result, error) {
	r := &result{m: m}
	nearFiles, otherFiles := s.scenariosFor(m)
	firstSeeds, otherSeeds := s.seedsFor(m)
	stillUncaught := func() bool { return !r.caught() && m.Survives == "" }
	for _, stage := range []struct {
		trials []trial
		wanted func() bool
	}{
		{nearFiles, nil}, {firstSeeds, nil}, {otherFiles, stillUncaught},
		{otherSeeds, func() bool { return stillUncaught() || (m.BySeeds && r.seed == 0) }},
	} {
		if len(stage.trials) == 0 || (stage.wanted != nil && !stage.wanted()) {
			continue
		}
		t, found, err := s.firstCatch(ctx, r, stage.trials)
		if err != nil {
			return nil, err
		}
		if found == "" {
			continue
		}
		if err := s.runControl(ctx, t); err != nil {
			return nil, err
		}
		r.scenario = cmp.Or(t.Scenario, r.scenario)
		r.seed = cmp.Or(t.Seed, r.seed)
		r.finding = found
	}
	r.shrinkErr = s.shrinkCatches(ctx, r)
	return r, ctx.Err()
}

// firstCatch runs the given trials (scenarios or seeds) against the planted bug r.m. It returns the first trial that
// catches the bug, and the failure message. The message is "" if no trial catches the bug.
//
// A worker process may die because earlier trials or other programs have used the memory. So a trial that ends its
// worker is run again, and the second result counts.
func (s *search) firstCatch(ctx context.Context, r *result, trials []trial) (trial, string, error) {
	period := s.seedPeriod
	if r.m.BySeeds {
		period = math.MaxInt64 // the result must not depend on the speed of the machine
	}
	for len(trials) > 0 {
		f, err := s.firstFailure(ctx, r.m.Bug, trials, period)
		if err != nil {
			return trial{}, "", err
		}
		t := trials[f.tried-1]
		if t.Seed != 0 {
			r.seedsTried += f.tried
		}
		if f.finding == "" {
			break
		}
		trials = trials[f.tried:]
		if f.aborted {
			if f, err = s.firstFailure(ctx, r.m.Bug, []trial{t}, period); err != nil {
				return trial{}, "", err
			}
		}
		if f.catches(r.m, t) {
			return t, f.finding, nil
		}
	}
	return trial{}, "", nil
}

// workerResult is the outcome of running a list of scenarios or seeds in one worker process.
type workerResult struct {
	tried   int    // how many trials the worker started
	finding string // the failure message of the last of them, or "" if all passed
	aborted bool   // the worker hung or died
}

// catches reports whether this result of the trial t counts as catching the planted bug m. Normally any failure counts.
// The rule is stricter if the trial is a fuzzing seed and m.BySeeds is set. Then the worker must not have hung or died,
// and the failure message must contain m.Found.
func (f workerResult) catches(m *mutant.Mutant, t trial) bool {
	if t.Seed != 0 && m.BySeeds {
		return f.finding != "" && !f.aborted && strings.Contains(f.finding, m.Found)
	}
	return f.finding != ""
}

// runControl runs a scenario or seed without any planted bug, and returns an error if the run fails. A test that fails
// by itself would appear to catch every bug. A test that has passed once is not run again.
func (s *search) runControl(ctx context.Context, t trial) error {
	if _, known := s.passedControl.Load(t); known {
		return nil
	}
	f, err := s.firstFailure(ctx, 0, []trial{t}, s.seedPeriod)
	if f.finding != "" {
		return fmt.Errorf("%s also fails without a mutant: %s", t, f.finding)
	}
	s.passedControl.Store(t, true)
	return err
}

// scenariosFor splits the scenario files into those that are likely to catch the planted bug m, and all others. The
// likely files are, in order: the file that caught the bug last time, the files named after the bug's number, and the
// files for its feature area.
func (s *search) scenariosFor(m *mutant.Mutant) (near, others []trial) {
	if s.noScenarios {
		return nil, nil
	}
	var last, own, area []trial
	for _, path := range s.files {
		t := trial{Scenario: path}
		switch {
		case path == s.hints[m.Bug].scenario:
			last = append(last, t)
		case strings.Contains(path, fmt.Sprintf("bug-%03d", m.Bug)):
			own = append(own, t)
		case strings.Contains(path, "/"+scenarioDirByArea[m.Area]+"/"):
			area = append(area, t)
		default:
			others = append(others, t)
		}
	}
	return slices.Concat(last, own, area), others
}

// seedsFor splits the fuzzing seeds for the planted bug m into two lists. The first list has the seed that caught the
// bug last time, followed by the seeds up to the value of the -few flag. The second list has the remaining seeds up to
// the value of the -seeds flag.
func (s *search) seedsFor(m *mutant.Mutant) (first, others []trial) {
	if s.noSeeds {
		return nil, nil
	}
	for seed := uint64(1); seed <= uint64(s.seeds); seed++ {
		t := trial{Seed: seed, Profile: m.Profile}
		switch {
		case seed == s.hints[m.Bug].seed:
			first = slices.Insert(first, 0, t)
		case seed <= uint64(s.fewSeeds):
			first = append(first, t)
		default:
			others = append(others, t)
		}
	}
	return first, others
}

// firstFailure runs the given scenarios or seeds in a worker process, until one of them fails. bugNumber is the planted
// bug to switch on, or 0 for none. seedPeriod limits the total time for seeds: once it has elapsed, the run stops after
// the current seed.
func (s *search) firstFailure(
	ctx context.Context, bugNumber int, trials []trial, seedPeriod time.Duration,
) (workerResult, error) {
	list, err := json.Marshal(trials)
	if err != nil {
		return workerResult{}, err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	var stderr bytes.Buffer
	worker := exec.CommandContext(running, s.program, "-worker")
	worker.Dir = s.root
	worker.Stdin = bytes.NewReader(list)
	worker.Stderr = &stderr
	worker.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=400", fmt.Sprintf("%s=%d", mutant.Variable, bugNumber))
	out, err := worker.StdoutPipe()
	if err != nil {
		return workerResult{}, err
	}
	if err := worker.Start(); err != nil {
		return workerResult{}, err
	}
	end := func() {
		stop()
		_ = worker.Wait() // the result comes from the worker's output, not from its exit status
	}
	findings := json.NewDecoder(out)
	began := time.Now()
	for i, t := range trials {
		var found string
		err := findings.Decode(&found)
		passed := err == nil && found == ""
		if passed && (t.Seed == 0 || time.Since(began) < seedPeriod) {
			continue
		}
		end()
		if err != nil {
			reason, _, _ := strings.Cut(stderr.String(), "\n")
			found = "the worker ended: " + reason
		}
		return workerResult{i + 1, found, err != nil}, ctx.Err()
	}
	end()
	return workerResult{tried: len(trials)}, ctx.Err()
}
