package fuzz

import (
	"context"
	"fmt"
	"sync"
	"time"

	"towtank/internal/invariant"
	"towtank/sim"
)

// Campaign is a run of many seeds.
type Campaign struct {
	Config
	// From and To are the first and the last seed; To 0 stands for no end.
	From, To uint64
	// For is how long the campaign may take; 0 for any time.
	For time.Duration
	// Jobs is how many seeds run at once.
	Jobs int
	// Coverage records what the seeds reach: decisions of agents, sorts of objects, and faults that hit.
	Coverage bool
	// Steer runs variations of a seed that has reached something new before further seeds: a scenario that leads to one
	// rare case often leads to others.
	Steer bool
	// Sweep, if positive, runs each seed with the function Sweep, for every so many writes. It needs SweepProfile.
	Sweep int
	// On runs the scenarios; nil: the simulator.
	On Backend
	// Each is called with the result of every seed when it has ended, never with two at once.
	Each func(*Seed)
}

// Seed is the result of one seed.
type Seed struct {
	Version  int       `json:"v"`
	Kind     string    `json:"kind"` // seed
	Seed     uint64    `json:"seed"`
	Args     string    `json:"args"` // options of the command line that lead to the same scenario
	Steps    int       `json:"steps"`
	Virtual  int64     `json:"virtual_ns"`
	Wall     int64     `json:"wall_ns"`
	Hash     string    `json:"hash"`
	Findings []Finding `json:"findings,omitempty"`
	Wrong    string    `json:"wrong,omitempty"` // why the scenario could not be run as it is written
	// Kill is the Config.Kill of the run, which a sweep chooses.
	Kill string `json:"kill,omitempty"`
	// Reached is what no earlier seed of the campaign has reached.
	Reached []string `json:"reached,omitempty"`
	// Tally says for each rule of the invariants what became of its observations.
	Tally invariant.Tally `json:"tally,omitempty"`
}

// Failed reports whether something does not hold.
func (s *Seed) Failed() bool { return len(s.Findings) > 0 || s.Wrong != "" }

// resultVersion is the version of the format of Seed as JSON.
const resultVersion = 1

// Try runs one seed on a backend, nil for the simulator.
func Try(seed uint64, cfg Config, coverage bool, on Backend) (*Seed, []string) {
	var world *sim.World
	out, reached := runSeed(seed, cfg, RunOptions{Coverage: coverage, On: on, Hook: func(w *sim.World) { world = w }})
	if cfg.Kill != "" && world != nil && !out.Failed() && !faultWasInjected(world) {
		out.Wrong = fmt.Sprintf("kill %s: the agent makes fewer writes, so it was never killed", cfg.Kill)
	}
	return out, reached
}

func runSeed(seed uint64, cfg Config, o RunOptions) (*Seed, []string) {
	began := time.Now()
	out := &Seed{Version: resultVersion, Kind: "seed", Seed: seed, Args: cfg.Args(), Kill: cfg.Kill}
	f, err := Generate(seed, cfg)
	if err != nil {
		out.Wrong = err.Error()
		return out, nil
	}
	o.Seed = seed
	o.Without = cfg.Without
	run := Do(f, o)
	out.Tally = run.Tally
	out.Steps = run.Steps
	out.Virtual = int64(run.Virtual)
	out.Hash = run.Hash
	out.Findings = run.Findings
	if run.Wrong != nil {
		out.Wrong = run.Wrong.Error()
	}
	out.Wall = int64(time.Since(began))
	return out, run.Reached
}

// Run runs the campaign until its seeds or its time are used up, or the context ends.
func (c *Campaign) Run(ctx context.Context) (*Summary, error) {
	if err := c.Check(); err != nil {
		return nil, err
	}
	if c.To != 0 && c.To < c.From {
		return nil, fmt.Errorf("seeds: found %d..%d, allowed: A..B with A not above B", c.From, c.To)
	}
	if c.Sweep > 0 && (c.Profile != SweepProfile || c.Kill != "") {
		return nil, fmt.Errorf("sweep: allowed with the profile %s only, and without kill", SweepProfile)
	}
	if c.For > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.For)
		defer cancel()
	}
	next := &seedQueue{next: c.From, last: c.To}
	seeds := make(chan uint64)
	results := make(chan seedResult)
	go func() {
		defer close(seeds)
		for {
			s, ok := next.take()
			if !ok {
				return
			}
			select {
			case seeds <- s:
			case <-ctx.Done():
				return
			}
		}
	}()
	var wg sync.WaitGroup
	for range max(c.Jobs, 1) {
		wg.Go(func() {
			for s := range seeds {
				if c.Sweep > 0 {
					seed, _ := Sweep(s, c.Config, c.Sweep)
					results <- seedResult{seed: seed}
					continue
				}
				seed, reached := Try(s, c.Config, c.Coverage, c.On)
				results <- seedResult{seed, reached}
			}
		})
	}
	go func() { wg.Wait(); close(results) }()
	sum := NewSummary()
	for r := range results {
		sum.add(r.seed, r.reached)
		if c.Steer && len(r.seed.Reached) > 0 {
			next.addVariations(r.seed.Seed)
		}
		if c.Each != nil {
			c.Each(r.seed)
		}
	}
	return sum, nil
}

type seedResult struct {
	seed    *Seed
	reached []string
}

// variationsPerSeed is how many variations are tried of a seed that has reached something new.
const variationsPerSeed = 3

// seedQueue hands out the seeds of a campaign: first the variations that wait, then one seed after the other.
type seedQueue struct {
	mu         sync.Mutex
	next, last uint64
	overflowed bool
	variations []uint64
}

func (s *seedQueue) take() (uint64, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.variations); n > 0 {
		seed := s.variations[n-1]
		s.variations = s.variations[:n-1]
		return seed, true
	}
	if s.overflowed || (s.last != 0 && s.next > s.last) {
		return 0, false
	}
	seed := s.next
	s.next++
	s.overflowed = s.next == 0 // that was the largest number
	return seed, true
}

// addVariations puts the next variations of a seed before all other seeds.
func (s *seedQueue) addVariations(seed uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	first := uint32(seed >> variationShift)
	for i := range uint32(variationsPerSeed) {
		s.variations = append(s.variations, Variation(seed, first*variationsPerSeed+i+1))
	}
}
