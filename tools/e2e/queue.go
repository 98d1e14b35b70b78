//go:build linux

package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"towtank/internal/e2e/pressure"
)

// test is one Ginkgo spec, scenario file or Go test.
type test struct {
	// part is the test's group in the summary, such as "specs" or "scenarios".
	part, name string
	// estimate is the expected duration, which decides the order in which tests start.
	estimate time.Duration
	// alone is set if the test must not run in parallel with any other.
	alone bool
	run   func(context.Context) outcome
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
	cpu     time.Duration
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
	// firstRun is the failed first attempt if the test was retried, and nil otherwise.
	firstRun *result
}

// queue runs tests in parallel, up to a limit, and prints the result of each test when it finishes.
type queue struct {
	out    io.Writer
	jobs   int
	admit  func() (done func())
	stalls func(from, to time.Time) []pressure.Stall
}

// run runs the parallel tests, then the tests that must run alone, and returns all results. A failed test is retried
// once, alone, if the machine was overloaded shortly before the test ended; see stallWindow. Any other failure is
// final.
func (q *queue) run(ctx context.Context, tests []test) []result {
	shared := slices.DeleteFunc(slices.Clone(tests), func(t test) bool { return t.alone })
	results := q.runTogether(ctx, shared, len(tests))
	for _, t := range tests {
		if t.alone && ctx.Err() == nil {
			results = append(results, q.runOne(ctx, t))
			q.print(ctx, fmt.Sprintf("%d/%d", len(results), len(tests)), results[len(results)-1])
		}
	}
	for i, first := range results {
		if first.verdict == failed && len(first.stalls) > 0 && ctx.Err() == nil {
			results[i] = q.runOne(ctx, first.test)
			results[i].firstRun = &first
			if results[i].verdict == skipped { // a skipped retry does not cancel the failure
				results[i].outcome = first.outcome
			}
			q.print(ctx, "again", results[i])
		}
	}
	return results
}

// runTogether runs tests in parallel. It starts the longest tests first, so that no long test is left running by itself
// at the end. The total parameter is the number of tests in the whole run, which progress lines show.
func (q *queue) runTogether(ctx context.Context, tests []test, total int) []result {
	slices.SortStableFunc(tests, func(a, b test) int { return cmp.Compare(b.estimate, a.estimate) })
	var (
		mu      sync.Mutex
		results []result
		running sync.WaitGroup
	)
	slots := make(chan struct{}, q.jobs)
	for _, t := range tests {
		slots <- struct{}{}
		done := func() {}
		if t.estimate > 0 { // a file that will be skipped starts no nodes, so it need not wait
			done = q.admit()
		}
		if ctx.Err() != nil {
			break
		}
		running.Go(func() {
			r := q.runOne(ctx, t)
			done()
			<-slots
			mu.Lock()
			defer mu.Unlock()
			results = append(results, r)
			q.print(ctx, fmt.Sprintf("%d/%d", len(results), total), r)
		})
	}
	running.Wait()
	return results
}

// stallWindow limits retries: a failed test is retried only if the machine was overloaded within this time before the
// test ended. Without this limit, a test that takes an hour would always overlap an overload.
const stallWindow = time.Minute

func (q *queue) runOne(ctx context.Context, t test) result {
	began := time.Now()
	o := t.run(ctx)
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
	name := r.name
	if r.onKernel {
		name += ", on the kernel datapath"
	}
	fmt.Fprintf(q.out, "[%s] %s %s (%.1fs, %.1fs of CPU)\n", position, r.verdict, name, r.took.Seconds(),
		r.cpu.Seconds())
	if r.verdict == failed {
		printReason(q.out, r)
	}
}
