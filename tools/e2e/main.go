//go:build linux

// Command e2e implements make e2e. It runs the Ginkgo suites, the scenario files and the whole-node Go tests on the
// netns backend, each test in its own process. It prints each result as the test finishes, and a summary at the end.
// Run it in the root of a checkout, with the programs built in bin/.
//
// It first checks the machine, and installs missing software if apt-get is available. If the kernel has the openvswitch
// module, the tests that are skipped on the userspace datapath run on the kernel datapath.
//
//	e2e [-long] [-jobs N] [-junit FILE] [-core] [-files] [SCENARIO...]
//	e2e -check
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"towtank/internal/e2e/pressure"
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
}

func main() {
	var o options
	flag.BoolVar(&o.long, "long", false, "also run the files that sleep for between a minute and an hour")
	flag.BoolVar(&o.core, "core", false, "run only the specs with the label core, and no tests of whole nodes")
	flag.BoolVar(&o.onlyFiles, "files", false, "run only scenario files, for which Go need not be installed")
	flag.BoolVar(&o.onlyCheck, "check", false, "check and install the requirements, and run no tests")
	flag.IntVar(&o.jobs, "jobs", jobsPerProcessor*runtime.GOMAXPROCS(0), "how many tests to run at once, at most")
	flag.StringVar(&o.junit, "junit", "", "write all results to this `file` as JUnit XML")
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

func run(ctx context.Context, o options) (passed bool, err error) {
	if o.jobs < 1 {
		return false, fmt.Errorf("-jobs: found %d, allowed: 1 and more", o.jobs)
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
	fmt.Printf("e2e: running %d tests\n", len(tests))
	began := time.Now()
	control := pressure.StartMonitor(ctx)
	q := &queue{out: os.Stdout, jobs: o.jobs, admit: new(pressure.Gate).Admit, stalls: control.During}
	results := q.run(ctx, tests)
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
	return passed, nil
}
