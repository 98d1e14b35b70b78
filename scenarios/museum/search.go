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

	"towtank/internal/lib/mutant"
)

// scenarioDirByArea maps a mutant's area to the directory of the scenarios that are most likely to catch it.
var scenarioDirByArea = map[string]string{"Egress": "egress", "Services": "services", "Pods": "pods", "OVS": "restart",
	"Restart": "restart", "Policies": "policies", "Encryption": "encryption", "Domains": "domains"}

// trialLimit is the timeout of one scenario or seed. A planted bug can make it hang.
const trialLimit = 90 * time.Second

// search looks for scenarios and seeds that catch mutants.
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
		if strings.HasSuffix(path, ".scenario") {
			s.files = append(s.files, path)
		}
		return err
	})
}

// try looks for a scenario and a seed that catch m. It always tries the likely scenarios and seeds. It tries the others
// only while m must be caught and has not been.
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
	return r, s.shrink(ctx, r)
}

// firstCatch returns the first of trials that catches the mutant of r, with its failure message. The message is "" if
// no trial does. A busy machine can also stall or kill a worker, so a trial that ends this way is run again, and the
// second result counts.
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

// workerResult is the outcome of running a list of trials in one worker process.
type workerResult struct {
	tried   int    // how many trials the worker started
	finding string // the failure message of the last of them, or "" if all passed
	aborted bool   // the worker hung or died
}

// catches reports whether the result of trial t counts as catching m. Normally any failure counts. If t is a seed and m
// must be caught by seeds, the worker must not have hung or died, and the message must contain m.Found.
func (f workerResult) catches(m *mutant.Mutant, t trial) bool {
	if t.Seed != 0 && m.BySeeds {
		return f.finding != "" && !f.aborted && strings.Contains(f.finding, m.Found)
	}
	return f.finding != ""
}

// runControl returns an error if t also fails without a mutant. Such a trial would appear to catch every mutant. Each
// trial is checked only once.
func (s *search) runControl(ctx context.Context, t trial) error {
	if _, known := s.passedControl.Load(t); known {
		return nil
	}
	f, err := s.firstFailure(ctx, 0, []trial{t}, s.seedPeriod)
	if f.finding != "" {
		return fmt.Errorf("%s also fails without a mutant: %s",
			cmp.Or(t.Scenario, fmt.Sprintf("seed %d of the profile %s", t.Seed, t.Profile)), f.finding)
	}
	s.passedControl.Store(t, true)
	return err
}

// shrink reduces the seed that caught the mutant of r to a small scenario file, in the directory of the -out flag. It
// does nothing without that flag, or if no seed caught the mutant.
func (s *search) shrink(ctx context.Context, r *result) error {
	if s.out == "" || r.seed == 0 {
		return nil
	}
	to, err := filepath.Abs(filepath.Join(s.out, fmt.Sprintf("bug-%03d.scenario", r.m.Bug)))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(s.out, 0o755); err != nil {
		return err
	}
	t := trial{Seed: r.seed, Profile: r.m.Profile, ShrinkTo: to, Within: s.shrinkLimit}
	_, err = s.firstFailure(ctx, r.m.Bug, []trial{t}, s.seedPeriod)
	return err
}

// scenariosFor splits the scenarios into those that are likely to catch m, and the others. The likely ones are, in
// order, the scenario that caught m last time, the scenarios named after its bug, and the scenarios of its area.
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

// seedsFor splits the seeds for m into two lists. first has the seed that caught m last time, followed by the seeds up
// to the -few flag. others has the remaining seeds up to the -seeds flag.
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

// firstFailure runs trials in a worker process until one fails. The worker has the mutant with the number bug switched
// on, or none if bug is 0. It also stops after the first seed that ends later than period.
func (s *search) firstFailure(
	ctx context.Context, bug int, trials []trial, period time.Duration,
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
	worker.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=400", fmt.Sprintf("%s=%d", mutant.Variable, bug))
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
		limit := time.AfterFunc(trialLimit+t.Within, stop)
		err := findings.Decode(&found)
		inTime := limit.Stop()
		passed := err == nil && found == ""
		if passed && (t.Seed == 0 || time.Since(began) < period) {
			continue
		}
		end()
		switch {
		case !inTime:
			found = "it hangs"
		case err != nil:
			reason, _, _ := strings.Cut(stderr.String(), "\n")
			found = "the worker ended: " + reason
		}
		return workerResult{i + 1, found, !inTime || err != nil}, ctx.Err()
	}
	end()
	return workerResult{tried: len(trials)}, ctx.Err()
}
