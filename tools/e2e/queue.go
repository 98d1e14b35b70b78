//go:build linux

package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"towtank/e2e/machine/pressure"
)

// test is one Ginkgo spec, scenario file or Go test.
type test struct {
	// part is the test's group in the summary, such as "specs" or "scenarios".
	part, name string
	// estimate is the expected duration, which decides the order in which tests start.
	estimate time.Duration
	// alone is set if the test must not run in parallel with any other.
	alone bool
	// suitsJitter is set if -jitter should run the test.
	suitsJitter bool
	// seed varies the timing on the netns backend. With 0, the timing is not varied.
	seed int64
	// selector has the command-line arguments that select only this test.
	selector []string
	run      runFunc
}

// runFunc runs a test once, with the extra environment variables in env. Several calls may run at the same time.
type runFunc func(ctx context.Context, env []string) outcome

// title returns the name of the test, followed by its seed if it has one.
func (t test) title() string {
	if t.seed == 0 {
		return t.name
	}
	return fmt.Sprintf("%s, seed %d", t.name, t.seed)
}

type verdict string

const (
	passed  verdict = "pass"
	failed  verdict = "FAIL"
	skipped verdict = "skip"
)

// outcome is the result of one run of a test.
type outcome struct {
	verdict verdict
	reason  string // why it failed or was skipped
	// timedOut is set if the test failed only because a reply or the end of some work did not come in time.
	timedOut bool
	// notes has what towtank run has printed about the lines of a passed scenario that proved nothing.
	notes string
	cpu   time.Duration
	// onKernel is set if the test ran on the kernel datapath.
	onKernel bool
}

// result is a test together with its outcome and duration.
type result struct {
	test
	outcome
	took time.Duration
	// stalls are the periods in which the machine was overloaded, within the last stallWindow of the test.
	stalls []pressure.Stall
	// logs is the directory with the logs of a failed first run.
	logs string
	// repeats are the runs alone that followed this failed run. They do not change its verdict.
	repeats []result
	// firstRun is the failed first run if a stall excused it, and nil otherwise.
	firstRun *result
}

// schedule decides which test starts next. Its methods are never called concurrently.
type schedule interface {
	// next returns the test to start, or false if there is none.
	next() (test, bool)
	// finish records the result of a test, and returns the position for its progress line, such as "3/800".
	finish(result) string
}

// sequence is a schedule that starts each of its tests once, in order.
type sequence struct {
	tests []test
	// finished and total count the tests of the whole run.
	finished, total int
}

func (s *sequence) next() (test, bool) {
	if len(s.tests) == 0 {
		return test{}, false
	}
	t := s.tests[0]
	s.tests = s.tests[1:]
	return t, true
}

func (s *sequence) finish(result) string {
	s.finished++
	return fmt.Sprintf("%d/%d", s.finished, s.total)
}

// queue runs tests in parallel, up to a limit, and prints the result of each test when it finishes.
type queue struct {
	out    io.Writer
	jobs   int
	logs   *logStore
	admit  func() (done func())
	stalls func(from, to time.Time) []pressure.Stall
}

// run runs the parallel tests, then the tests that must run alone, then repeats the failed tests. It returns all
// results. The longest tests start first, so that no long test is left running by itself at the end.
func (q *queue) run(ctx context.Context, tests []test) []result {
	shared := slices.DeleteFunc(slices.Clone(tests), func(t test) bool { return t.alone })
	slices.SortStableFunc(shared, func(a, b test) int { return cmp.Compare(b.estimate, a.estimate) })
	s := &sequence{tests: shared, total: len(tests)}
	results := q.runTogether(ctx, s)
	for _, t := range tests {
		if t.alone && ctx.Err() == nil {
			r := q.runOne(ctx, t, keepLogsOfFailure)
			results = append(results, r)
			q.print(ctx, s.finish(r), r)
		}
	}
	q.repeatFailures(ctx, results)
	return results
}

// runTogether runs tests in parallel until s has no test to start, and waits for them.
func (q *queue) runTogether(ctx context.Context, s schedule) []result {
	var (
		mu      sync.Mutex // guards s, results and q.out
		results []result
		running sync.WaitGroup
	)
	slots := make(chan struct{}, q.jobs)
	for {
		slots <- struct{}{}
		mu.Lock()
		t, ok := s.next()
		mu.Unlock()
		if !ok {
			break
		}
		done := func() {}
		if t.estimate > 0 { // a file that will be skipped starts no nodes, so it need not wait
			done = q.admit()
		}
		if ctx.Err() != nil {
			break
		}
		running.Go(func() {
			r := q.runOne(ctx, t, keepLogsOfFailure)
			done()
			mu.Lock()
			defer mu.Unlock()
			results = append(results, r)
			q.print(ctx, s.finish(r), r)
			<-slots
		})
	}
	running.Wait()
	return results
}

// stallWindow limits excuses: a failure can be excused only if the machine was overloaded within this time before the
// test ended. Without this limit, a test that takes an hour would always overlap an overload.
const stallWindow = time.Minute

// logPolicy decides what happens to the logs of a run.
type logPolicy int

const (
	keepLogsOfFailure logPolicy = iota
	discardLogs
)

// runOne runs t once, with a new directory for its logs.
func (q *queue) runOne(ctx context.Context, t test, policy logPolicy) result {
	dir, err := q.logs.create()
	if err != nil {
		reason := fmt.Sprintf("creating a directory for the logs: %v\n", err)
		return result{test: t, outcome: outcome{verdict: failed, reason: reason}}
	}
	defer os.RemoveAll(dir)
	env := []string{"TOWTANK_LOGS=" + dir}
	if t.seed > 0 {
		env = append(env, fmt.Sprintf("TOWTANK_JITTER=%d", t.seed))
	}
	r := q.measure(ctx, t, env)
	if r.verdict == failed && t.seed > 0 {
		r.reason += fmt.Sprintf("The test ran with varied timing. A replay needs TOWTANK_JITTER=%d too.\n", t.seed)
	}
	if r.verdict == failed && policy == keepLogsOfFailure && ctx.Err() == nil {
		r.logs, err = q.logs.keep(dir, t.title(), r.reason)
		if err != nil {
			r.reason += fmt.Sprintf("keeping the logs: %v\n", err)
		}
	}
	return r
}

// measure runs t with the extra environment variables in env, and records its duration and the machine's stalls.
func (q *queue) measure(ctx context.Context, t test, env []string) result {
	began := time.Now()
	o := t.run(ctx, env)
	ended := time.Now()
	took := ended.Sub(began)
	stalls := q.stalls(ended.Add(-min(took, stallWindow)), ended)
	if t.alone { // the test itself may have caused a long run queue
		stalls = slices.DeleteFunc(slices.Clone(stalls), func(s pressure.Stall) bool { return s.RunQueue > 0 })
	}
	return result{test: t, outcome: o, took: took, stalls: stalls}
}

// print prints the progress line for r, and the reason if r failed. It prints nothing once ctx is cancelled, because
// tests then fail only because they are being stopped.
func (q *queue) print(ctx context.Context, position string, r result) {
	if ctx.Err() != nil {
		return
	}
	name := r.title()
	if r.onKernel {
		name += ", on the kernel datapath"
	}
	fmt.Fprintf(q.out, "[%s] %s %s (%.1fs, %.1fs of CPU)\n", position, r.verdict, name, r.took.Seconds(),
		r.cpu.Seconds())
	if r.verdict == failed {
		printReason(q.out, r)
	}
}
