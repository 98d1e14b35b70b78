package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// trial is one test to run against a planted bug: either a scenario file, or a fuzzing seed with the name of its
// fuzzing profile.
type trial struct {
	Scenario string
	Seed     uint64
	Profile  string
	// Replay runs the scenario file as towtank replay does, instead of as towtank run.
	Replay bool
	// If ShrinkTo is set, a failing trial is shrunk and written to that file. Within is the time limit for shrinking.
	ShrinkTo string
	Within   time.Duration
}

func (t trial) String() string {
	return cmp.Or(t.Scenario, fmt.Sprintf("seed %d of the profile %s", t.Seed, t.Profile))
}

// runWorker is the main loop of a worker process. It reads a JSON list of trials (scenarios or seeds), and runs them in
// order. For each trial it writes a JSON string: the failure message, or "" if the trial passed. It stops after the
// first failure.
func runWorker(in io.Reader, out io.Writer) error {
	var trials []trial
	if err := json.NewDecoder(in).Decode(&trials); err != nil {
		return err
	}
	w := watchdog{usedTime: processorTime, ticks: time.Tick(time.Second)}
	for _, t := range trials {
		found, err := w.run(t.run, trialLimit+t.Within)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(out).Encode(found); err != nil || found != "" {
			return err
		}
	}
	return nil
}

func (t trial) run() (found string, err error) {
	o := fuzz.RunOptions{Seed: t.Seed, Until: func(*fuzz.Finding) bool { return true }}
	cfg := fuzz.DefaultConfig()
	cfg.Profile = t.Profile
	var f *lang.File
	if t.Scenario == "" {
		f, err = fuzz.Generate(t.Seed, cfg)
	} else {
		f, err = readScenario(t.Scenario)
		o.Seed = 1
		o.With = func(o runner.Options) runner.Options {
			o.CheckProbes = t.Replay
			return o
		}
	}
	if err != nil {
		return "", err
	}
	if seed, isSaved, _ := f.Seed(); isSaved && t.Replay {
		o.Seed = seed
	}
	run := fuzz.Do(f, o)
	if len(run.Findings) == 0 && t.Replay && run.Wrong != nil {
		return "", run.Wrong
	}
	if len(run.Findings) == 0 {
		return "", nil
	}
	first := &run.Findings[0]
	if t.ShrinkTo == "" {
		return first.String(), nil
	}
	small, err := fuzz.Shrink(f, fuzz.ShrinkOptions{Seed: o.Seed, Target: first, Within: t.Within})
	if err != nil {
		return "", fmt.Errorf("shrinking %s: %w", t, err)
	}
	text := fuzz.Text(small.File, small.Seed, &small.Finding, t.Seed, cfg.Args())
	return first.String(), os.WriteFile(t.ShrinkTo, text, 0o644)
}

func readScenario(name string) (*lang.File, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	return lang.ParseBeside(name, data, lang.FilesIn(filepath.Dir(name)))
}
