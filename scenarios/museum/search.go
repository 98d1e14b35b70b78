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

	"towtank/internal/ground/mutant"
)

// scenarioDirByArea of scenarios, by area: where a bug is most likely to be noticed.
var scenarioDirByArea = map[string]string{"Egress": "egress", "Services": "services", "Pods": "pods", "OVS": "restart",
	"Restart": "restart", "Policies": "policies", "Encryption": "encryption", "Domains": "domains"}

// trialLimit bounds one scenario or seed, because a bug can make it hang.
const trialLimit = 90 * time.Second

// search looks for what catches mutants.
type search struct {
	*options
	program       string   // the worker
	files         []string // all scenarios, below the root
	hints         hints
	passedControl sync.Map // the trials that have passed without a mutant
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

// try looks for a scenario and a seed that catch a mutant. It tries the likely ones first, and the others only as long
// as the mutant has to be caught and is not.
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
		r.scenario, r.seed, r.finding = cmp.Or(t.Scenario, r.scenario), cmp.Or(t.Seed, r.seed), found
	}
	return r, s.shrink(ctx, r)
}

// firstCatch returns the first trial that catches a mutant, and what it has found; "" if none does. A busy machine can
// also stall or kill a worker, so that counts only if it happens twice.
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

// workerResult is the result of a worker.
type workerResult struct {
	tried   int    // how many trials it has begun
	finding string // what the last of them has found; "" if all have passed
	aborted bool   // the worker has hung or died
}

// catches reports whether the failure of a trial counts. A seed that is required must show the mutant's own symptom.
func (f workerResult) catches(m *mutant.Mutant, t trial) bool {
	if t.Seed != 0 && m.BySeeds {
		return f.finding != "" && !f.aborted && strings.Contains(f.finding, m.Found)
	}
	return f.finding != ""
}

// runControl makes sure that a trial passes without a mutant. Otherwise it would seem to catch them all.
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

// scenariosFor returns those that are likely to catch a mutant, the likeliest first, and the others.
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

// seedsFor returns the seed that caught a mutant last time with the first few, and the others.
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

// firstFailure runs trials in a worker that has one bug, or none for 0, until one fails. It begins no further seed
// after the period.
func (s *search) firstFailure(ctx context.Context, bug int, trials []trial, period time.Duration) (workerResult, error) {
	list, err := json.Marshal(trials)
	if err != nil {
		return workerResult{}, err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	var stderr bytes.Buffer
	worker := exec.CommandContext(running, s.program, "-worker")
	worker.Dir, worker.Stdin, worker.Stderr = s.root, bytes.NewReader(list), &stderr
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
		_ = worker.Wait() // its answers, or their absence, have told the result
	}
	findings := json.NewDecoder(out)
	began := time.Now()
	for i, t := range trials {
		var found string
		limit := time.AfterFunc(trialLimit+t.Within, stop)
		err := findings.Decode(&found)
		inTime := limit.Stop()
		if err == nil && found == "" && (t.Seed == 0 || time.Since(began) < period) {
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
