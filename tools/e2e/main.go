//go:build linux

// Command e2e implements make e2e. It runs the Ginkgo suites, the scenario files and the whole-node Go tests on the
// netns backend, each test in its own process. It prints each result as the test finishes, and a summary at the end.
// Run it in the root of a checkout, with the programs built in bin/.
//
// It first checks the machine, and installs missing software if apt-get is available. If the kernel has the openvswitch
// module, the tests that are skipped on the userspace datapath run on the kernel datapath.
//
// A failed test is repeated alone, and the logs of its first failure are kept in bin/e2e-logs. With -jitter, the tests
// that kill, restart, pause or expire something run round-robin, and each run's seed varies its timing.
//
//	e2e [-long] [-jobs N] [-junit FILE] [-keep-logs] [-core] [-files] [-run REGEX] [SCENARIO...]
//	e2e -jitter RUNS [-seed FIRST] [the flags above] [SCENARIO...]
//	e2e -check
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"syscall"
	"time"

	"towtank/e2e/machine/pressure"
)

// jobsPerProcessor is the default limit on concurrent tests per CPU. It is high because a test spends 90% of its time
// waiting. Fewer tests start while the CPUs are busy.
const jobsPerProcessor = 16

type options struct {
	long, core bool
	onlyCheck  bool
	onlyFiles  bool
	jobs       int
	junit      string
	scenarios  []string
	keepLogs   bool
	// namePattern selects tests by name. If it is nil, all tests are selected.
	namePattern *regexp.Regexp
	// jitterRuns is the number of runs with varied timing. With 0, each test runs once, and its timing is not varied.
	jitterRuns int
	firstSeed  int64
}

func main() {
	var o options
	flag.BoolVar(&o.long, "long", false, "also run the files that sleep for between a minute and an hour")
	flag.BoolVar(&o.core, "core", false, "run only the specs with the label core, and no tests of whole nodes")
	flag.BoolVar(&o.onlyFiles, "files", false, "run only scenario files, for which Go need not be installed")
	flag.BoolVar(&o.onlyCheck, "check", false, "check and install the requirements, and run no tests")
	flag.IntVar(&o.jobs, "jobs", jobsPerProcessor*runtime.GOMAXPROCS(0), "how many tests to run at once, at most")
	flag.StringVar(&o.junit, "junit", "", "write all results to this `file` as JUnit XML")
	flag.BoolVar(&o.keepLogs, "keep-logs", false, "do not remove the logs of earlier runs from "+logsPath)
	flag.Func("run", "run only the tests whose name matches this `regex`", func(pattern string) (err error) {
		o.namePattern, err = regexp.Compile(pattern)
		return err
	})
	flag.IntVar(&o.jitterRuns, "jitter", 0, "vary the timing in this many `runs` of the tests that disrupt something")
	flag.Int64Var(&o.firstSeed, "seed", 1, "the seed of the `first` run of -jitter")
	flag.Parse()
	o.scenarios = flag.Args()
	if len(o.scenarios) == 0 {
		o.scenarios = []string{"scenarios/"}
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	passed, err := run(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
	}
	if err != nil || !passed {
		os.Exit(1)
	}
}

func (o options) validate() error {
	if o.jobs < 1 {
		return fmt.Errorf("-jobs: found %d, allowed: 1 and more", o.jobs)
	}
	if o.jitterRuns < 0 {
		return fmt.Errorf("-jitter: found %d, allowed: 0 and more", o.jitterRuns)
	}
	const maxSeed int64 = math.MaxInt64 / 2 // leaves room for the seeds that follow
	if o.firstSeed < 1 || o.firstSeed > maxSeed {
		return fmt.Errorf("-seed: found %d, allowed: 1 to %d", o.firstSeed, maxSeed)
	}
	if o.firstSeed != 1 && o.jitterRuns == 0 {
		return errors.New("-seed needs -jitter (JITTER of make e2e) with 1 or more runs")
	}
	return nil
}

// selectTests returns the tests that -run and -jitter select, or an error if there are none.
func (o options) selectTests(tests []test) ([]test, error) {
	if o.namePattern != nil {
		tests = slices.DeleteFunc(slices.Clone(tests), func(t test) bool { return !o.namePattern.MatchString(t.name) })
		if len(tests) == 0 {
			return nil, fmt.Errorf("-run: no test has a name that matches %s", o.namePattern)
		}
	}
	if o.jitterRuns > 0 {
		tests = jitterTests(tests, o.firstSeed)
		if len(tests) == 0 {
			return nil, errors.New("-jitter: the selected tests disrupt nothing, or sleep for too long (see -long)")
		}
	}
	return tests, nil
}

func run(ctx context.Context, o options) (passed bool, err error) {
	if err := o.validate(); err != nil {
		return false, err
	}
	if err := checkRequirements(ctx, os.Stdout); err != nil {
		return false, err
	}
	if o.onlyCheck {
		return true, nil
	}
	printOptionalFeatures(os.Stdout)
	if err := writeJUnit(o.junit, nil); err != nil { // fail early if the file cannot be written
		return false, err
	}
	dir, err := os.MkdirTemp("", "towtank-e2e-")
	if err != nil {
		return false, err
	}
	defer os.RemoveAll(dir)
	tests, err := findTests(ctx, o, dir)
	if err != nil {
		return false, err
	}
	tests, err = o.selectTests(tests)
	if err != nil {
		return false, err
	}
	logs, err := openLogStore(logsPath, o.keepLogs)
	if err != nil {
		return false, err
	}
	began := time.Now()
	control := pressure.StartMonitor(ctx)
	q := &queue{out: os.Stdout, jobs: o.jobs, logs: logs, admit: new(pressure.Gate).Admit, stalls: control.During}
	var results []result
	if o.jitterRuns > 0 {
		fmt.Printf("e2e: %d runs of %d tests with varied timing, from seed %d\n", o.jitterRuns, len(tests), o.firstSeed)
		results = q.runJittered(ctx, tests, o.jitterRuns, o.firstSeed)
	} else {
		fmt.Printf("e2e: running %d tests\n", len(tests))
		results = q.run(ctx, tests)
	}
	if ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	passed = summarize(os.Stdout, results, time.Since(began), control.During(began, time.Now()))
	if err := writeJUnit(o.junit, results); err != nil {
		return false, err
	}
	if o.junit != "" {
		fmt.Println("JUnit:", o.junit)
	}
	if runs := len(results) - tallyOf(results).verdicts[skipped]; runs < o.jitterRuns {
		return false, fmt.Errorf("all tests were skipped after %d of %d runs", runs, o.jitterRuns)
	}
	return passed, nil
}
