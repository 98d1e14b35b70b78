// Command museum plants known bugs (mutants) in the agent, one at a time, and shows which scenario or fuzzing seed
// catches each. A bug that nothing catches is a gap in the tests.
//
//	go run ./scenarios/museum                  all mutants
//	go run ./scenarios/museum -only 45,61..99  some mutants
//	go run ./scenarios/museum -suites          the mutants that the Ginkgo suites must catch
//
// It builds a copy of itself that contains all mutants, and runs that copy as a worker process with one bug switched
// on. Start reading at options.run, and then at search.try.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"towtank/scenarios/museum/mutant"
)

// options holds the command-line flags.
type options struct {
	root, only, out         string
	seeds, fewSeeds, jobs   int
	seedPeriod, shrinkLimit time.Duration
	noSeeds, noScenarios    bool
	update, suites          bool
}

func main() {
	var o options
	flag.StringVar(&o.root, "root", ".", "the module's `directory`")
	flag.StringVar(&o.only, "only", "", "only these `bugs`: numbers and ranges A..B, with commas")
	flag.IntVar(&o.seeds, "seeds", 300, "how many seeds are tried for a mutant that seeds have to catch")
	flag.IntVar(&o.fewSeeds, "few", 10, "how many seeds are tried for the other mutants")
	flag.DurationVar(&o.seedPeriod, "for", 10*time.Minute, "how long seeds are tried for a mutant, unless required")
	flag.DurationVar(&o.shrinkLimit, "within", time.Minute, "how long a test is shrunk at the most")
	flag.IntVar(&o.jobs, "jobs", runtime.GOMAXPROCS(0), "how many mutants are tried at once")
	flag.BoolVar(&o.noSeeds, "no-seeds", false, "try the scenarios only")
	flag.BoolVar(&o.noScenarios, "no-scenarios", false, "try the seeds only")
	flag.StringVar(&o.out, "out", "", "shrink the tests that catch mutants into this `directory`, and check them")
	flag.BoolVar(&o.update, "update", false, "write what has caught each mutant to "+hintsFile)
	flag.BoolVar(&o.suites, "suites", false, "try the specs of the Ginkgo suites, in place of scenarios and seeds")
	isWorker := flag.Bool("worker", false, "run the trials on the standard input (used by the museum itself)")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	ok := true
	if *isWorker {
		stop()
		err = runWorker(os.Stdin, os.Stdout)
	} else {
		ok, err = o.run(ctx)
		stop()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	if !ok {
		os.Exit(1)
	}
}

// selectMutants filters the planted bugs by the value of the -only flag, a comma-separated list of bug numbers and
// ranges A..B. An empty value selects all bugs.
func selectMutants(all []*mutant.Mutant, only string) ([]*mutant.Mutant, error) {
	if only == "" {
		return all, nil
	}
	var out []*mutant.Mutant
	for item := range strings.SplitSeq(only, ",") {
		a, b, isRange := strings.Cut(item, "..")
		if !isRange {
			b = a
		}
		first, err1 := strconv.Atoi(a)
		last, err2 := strconv.Atoi(b)
		some := slices.DeleteFunc(slices.Clone(all),
			func(m *mutant.Mutant) bool { return m.Bug < first || m.Bug > last })
		if err1 != nil || err2 != nil || len(some) == 0 {
			return nil, fmt.Errorf("-only: found %q, allowed: the number of a mutant, or a range A..B with some", item)
		}
		out = append(out, some...)
	}
	return out, nil
}

// run tests each selected planted bug (mutant), and prints a table of the results. It reports whether every bug that
// must be caught was caught.
func (o *options) run(ctx context.Context) (bool, error) {
	all, err := mutant.Load(filepath.Join(o.root, "scenarios", "museum", "mutants"))
	if err != nil {
		return false, err
	}
	some, err := selectMutants(all, o.only)
	if err != nil {
		return false, err
	}
	if o.suites {
		return o.runSuites(ctx, all, some)
	}
	s, err := newSearch(o)
	if err != nil {
		return false, err
	}
	// The worker always contains all mutants, so that Go's build cache is hit for any value of -only.
	if err := mutant.Build(o.root, all, "./scenarios/museum", s.program); err != nil {
		return false, err
	}
	fmt.Println("| bug | area | cause | scenario | seed | found |\n|---|---|---|---|---|---|")
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var rows []*result
	var mu sync.Mutex
	var wg sync.WaitGroup
	slots := make(chan struct{}, max(o.jobs, 1))
	for _, m := range some {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			r, err := s.try(ctx, m)
			if err != nil {
				cancel(fmt.Errorf("bug %d: %w", m.Bug, err))
				return
			}
			mu.Lock()
			defer mu.Unlock()
			rows = append(rows, r)
			fmt.Println(r)
		})
	}
	wg.Wait()
	if o.update {
		if err := s.hints.updatedWith(rows).write(o.root); err != nil {
			return false, err
		}
	}
	return o.printSummary(rows), context.Cause(ctx)
}

// result records the fuzzing seed and the scenario that caught a planted bug, if any did. It prints as a row of a
// Markdown table.
type result struct {
	m *mutant.Mutant
	hint
	finding    string // the failure message of the trial that most recently caught the mutant
	seedsTried int
	shrinkErr  error // why a test that has caught the mutant could not be shrunk to a regression test
}

func (r *result) caught() bool { return r.scenario != "" || r.seed != 0 }

func (r *result) String() string {
	scenario := strings.TrimSuffix(filepath.Base(r.scenario), ".scenario")
	seed := ""
	if r.scenario == "" {
		scenario = ""
	}
	if r.seed != 0 {
		seed = fmt.Sprint(r.seed)
	} else if r.seedsTried > 0 {
		seed = fmt.Sprint("none of ", r.seedsTried)
	}
	if !r.caught() {
		scenario = "**survives** " + r.m.Survives
	}
	const maxFindingRunes = 110
	found := []rune(strings.ReplaceAll(r.finding, "|", "¦"))
	return fmt.Sprintf("| %d | %s | %s | %s | %s | %s |", r.m.Bug, r.m.Area, r.m.Cause, scenario, seed,
		string(found[:min(len(found), maxFindingRunes)]))
}

// printSummary prints how many planted bugs were caught, and reports whether the run passes. To pass, each bug must be
// caught, unless it is marked as undetectable (Mutant.Survives). A bug with Mutant.BySeeds must be caught by a fuzzing
// seed, unless the -no-seeds flag is set. With the flag -out, each shrunk test must pass its checks.
func (o *options) printSummary(rows []*result) bool {
	caught := 0
	byScenario := 0
	bySeed := 0
	var missed []int
	areShrunk := true
	for _, r := range rows {
		if r.shrinkErr != nil {
			areShrunk = false
			fmt.Printf("FAIL: shrinking for bug %d: %v\n", r.m.Bug, r.shrinkErr)
		}
		if r.caught() {
			caught++
		}
		if r.scenario != "" {
			byScenario++
		}
		if r.seed != 0 {
			bySeed++
		}
		unexpectedSurvivor := !r.caught() && r.m.Survives == ""
		lacksRequiredSeed := r.m.BySeeds && r.seed == 0 && !o.noSeeds
		if unexpectedSurvivor || lacksRequiredSeed {
			missed = append(missed, r.m.Bug)
		}
	}
	fmt.Printf("\n%d mutants, %d caught: %d by scenarios, %d by seeds\n", len(rows), caught, byScenario, bySeed)
	if len(missed) > 0 {
		fmt.Println("FAIL: not caught, or not by the seeds that have to catch them:", missed)
	}
	return len(missed) == 0 && areShrunk
}
