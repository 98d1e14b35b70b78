package fuzz

import (
	"context"
	"fmt"
	"sync"
	"time"

	"towtank/scenarios/judge/invariant"
	"towtank/sim"
)

// Campaign configures a fuzzing run over many seeds. Each seed generates one random scenario.
type Campaign struct {
	Config
	// From and To are the first and the last seed. If To is 0, there is no last seed.
	From, To uint64
	// For limits how long new seeds are started; 0 means no limit.
	For time.Duration
	// Jobs is how many seeds run at once.
	Jobs int
	// Coverage records what the seeds cover: decisions of agents, shapes of objects, and the writes that faults hit.
	Coverage bool
	// Steer runs variations of each seed that added coverage before it continues with the next seeds. A scenario that
	// leads to one rare case often leads to others.
	Steer bool
	// Sweep, if positive, runs each seed through the function Sweep, which kills agents at every Sweep-th write. It
	// requires SweepProfile.
	Sweep int
	// On is the backend that runs the scenarios; nil means the simulator.
	On Backend
	// Each, if set, is called with the result of every finished seed. Calls are never concurrent.
	Each func(*Seed)
}

// Seed is the result of generating and running the scenario of one random seed.
type Seed struct {
	Version  int       `json:"v"`
	Kind     string    `json:"kind"` // always "seed"
	Seed     uint64    `json:"seed"`
	Args     string    `json:"args"` // the command-line flags that generate the same scenario
	Steps    int       `json:"steps"`
	Virtual  int64     `json:"virtual_ns"`
	Wall     int64     `json:"wall_ns"`
	Hash     string    `json:"hash"`
	Findings []Finding `json:"findings,omitempty"`
	Wrong    string    `json:"wrong,omitempty"` // why the scenario could not be run as it is written
	// Kill is the Config.Kill of the run, which a sweep chooses.
	Kill string `json:"kill,omitempty"`
	// Reached lists the coverage that this seed was the first in the campaign to reach.
	Reached []string `json:"reached,omitempty"`
	// Tally counts, for each invariant rule, how its observations were judged.
	Tally invariant.Tally `json:"tally,omitempty"`
}

// Failed reports whether the seed's scenario found a failure, or could not be run.
func (s *Seed) Failed() bool { return len(s.Findings) > 0 || s.Wrong != "" }

// resultVersion is the version of Seed's JSON format.
const resultVersion = 1

// Try generates the scenario for a seed, runs it, and returns the result. A nil Backend means the simulator. If
// coverage is true, Try also lists what the run exercised: decisions of agents, shapes of objects, and the writes that
// faults hit.
func Try(seed uint64, cfg Config, coverage bool, on Backend) (*Seed, []string) {
	var world *sim.World
	out, reached := runSeed(seed, cfg, RunOptions{Coverage: coverage, On: on, Hook: func(w *sim.World) { world = w }})
	if cfg.Kill != "" && world != nil && !out.Failed() && !faultWasInjected(world) {
		out.Wrong = fmt.Sprintf("kill %s: the agent makes fewer writes, so it was never killed", cfg.Kill)
	}
	return out, reached
}

// runSeed generates the scenario for a seed and runs it with the given options. It returns the result, and the run's
// coverage if o.Coverage is set.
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

// seedResult is the result of a seed together with all the coverage that it reached.
type seedResult struct {
	seed    *Seed
	reached []string
}

// variationsPerSeed is how many related seeds (see Variation) a campaign queues when a seed reaches new coverage and
// Campaign.Steer is set.
const variationsPerSeed = 3

// seedQueue hands out the seeds of a campaign in ascending order. Seeds that addVariations has queued take priority. It
// is safe for concurrent use.
type seedQueue struct {
	mu         sync.Mutex
	next, last uint64
	overflowed bool
	variations []uint64
}

// take returns the next seed to run, or false if none is left.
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
	s.overflowed = s.next == 0 // the counter has wrapped around
	return seed, true
}

// addVariations queues variationsPerSeed seeds that are related to the given seed (see Variation). The queue hands out
// the new seeds before all others.
func (s *seedQueue) addVariations(seed uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	first := uint32(seed >> variationShift)
	for i := range uint32(variationsPerSeed) {
		s.variations = append(s.variations, Variation(seed, first*variationsPerSeed+i+1))
	}
}
