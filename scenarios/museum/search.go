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

// directories of scenarios, by area: where a bug is most likely to be noticed.
var directories = map[string]string{"Egress": "egress", "Services": "services", "Pods": "pods", "OVS": "restart",
	"Restart": "restart", "Policies": "policies", "Encryption": "encryption", "Domains": "domains"}

// trialLimit bounds one scenario or seed, because a bug can make it hang.
const trialLimit = 90 * time.Second

// search looks for what catches mutants.
type search struct {
	*options
	program string   // the worker
	files   []string // all scenarios, below the root
	hints   hints
	clean   sync.Map // the trials that have passed without a mutant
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
func (s *search) try(ctx context.Context, m *mutant.Mutant) (*row, error) {
	r := &row{m: m}
	nearFiles, otherFiles := s.scenarios(m)
	firstSeeds, otherSeeds := s.seedsFor(m)
	open := func() bool { return !r.caught() && m.Survives == "" }
	for _, stage := range []struct {
		trials []trial
		wanted func() bool
	}{
		{nearFiles, nil}, {firstSeeds, nil}, {otherFiles, open},
		{otherSeeds, func() bool { return open() || (m.BySeeds && r.seed == 0) }},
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
		if err := s.control(ctx, t); err != nil {
			return nil, err
		}
		r.scenario, r.seed, r.found = cmp.Or(t.Scenario, r.scenario), cmp.Or(t.Seed, r.seed), found
	}
	return r, s.shrink(ctx, r)
}

// firstCatch returns the first trial that catches a mutant, and what it has found; "" if none does. A busy machine can
// also stall or kill a worker, so that counts only if it happens twice.
func (s *search) firstCatch(ctx context.Context, r *row, trials []trial) (trial, string, error) {
	period := s.period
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
		if f.found == "" {
			break
		}
		trials = trials[f.tried:]
		if f.ended {
			if f, err = s.firstFailure(ctx, r.m.Bug, []trial{t}, period); err != nil {
				return trial{}, "", err
			}
		}
		if f.catches(r.m, t) {
			return t, f.found, nil
		}
	}
	return trial{}, "", nil
}

// failure is the result of a worker.
type failure struct {
	tried int    // how many trials it has begun
	found string // what the last of them has found; "" if all have passed
	ended bool   // the worker has hung or died
}

// catches reports whether the failure of a trial counts. A seed that is required must show the mutant's own symptom.
func (f failure) catches(m *mutant.Mutant, t trial) bool {
	if t.Seed != 0 && m.BySeeds {
		return f.found != "" && !f.ended && strings.Contains(f.found, m.Found)
	}
	return f.found != ""
}

// control makes sure that a trial passes without a mutant. Otherwise it would seem to catch them all.
func (s *search) control(ctx context.Context, t trial) error {
	if _, known := s.clean.Load(t); known {
		return nil
	}
	f, err := s.firstFailure(ctx, 0, []trial{t}, s.period)
	if f.found != "" {
		return fmt.Errorf("%s also fails without a mutant: %s",
			cmp.Or(t.Scenario, fmt.Sprintf("seed %d of the profile %s", t.Seed, t.Profile)), f.found)
	}
	s.clean.Store(t, true)
	return err
}

func (s *search) shrink(ctx context.Context, r *row) error {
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
	t := trial{Seed: r.seed, Profile: r.m.Profile, ShrinkTo: to, Within: s.within}
	_, err = s.firstFailure(ctx, r.m.Bug, []trial{t}, s.period)
	return err
}

// scenarios returns those that are likely to catch a mutant, the likeliest first, and the others.
func (s *search) scenarios(m *mutant.Mutant) (near, others []trial) {
	if s.noFiles {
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
		case strings.Contains(path, "/"+directories[m.Area]+"/"):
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
		case seed <= uint64(s.few):
			first = append(first, t)
		default:
			others = append(others, t)
		}
	}
	return first, others
}

// firstFailure runs trials in a worker that has one bug, or none for 0, until one fails. It begins no further seed
// after the period.
func (s *search) firstFailure(ctx context.Context, bug int, trials []trial, period time.Duration) (failure, error) {
	list, err := json.Marshal(trials)
	if err != nil {
		return failure{}, err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	var complaints bytes.Buffer
	worker := exec.CommandContext(running, s.program, "-worker")
	worker.Dir, worker.Stdin, worker.Stderr = s.root, bytes.NewReader(list), &complaints
	worker.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=400", fmt.Sprintf("%s=%d", mutant.Variable, bug))
	out, err := worker.StdoutPipe()
	if err != nil {
		return failure{}, err
	}
	if err := worker.Start(); err != nil {
		return failure{}, err
	}
	end := func() {
		stop()
		_ = worker.Wait() // its answers, or their absence, have told the result
	}
	answers := json.NewDecoder(out)
	began := time.Now()
	for i, t := range trials {
		var found string
		limit := time.AfterFunc(trialLimit+t.Within, stop)
		err := answers.Decode(&found)
		inTime := limit.Stop()
		if err == nil && found == "" && (t.Seed == 0 || time.Since(began) < period) {
			continue
		}
		end()
		switch {
		case !inTime:
			found = "it hangs"
		case err != nil:
			reason, _, _ := strings.Cut(complaints.String(), "\n")
			found = "the worker ended: " + reason
		}
		return failure{i + 1, found, !inTime || err != nil}, ctx.Err()
	}
	end()
	return failure{tried: len(trials)}, ctx.Err()
}
