//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// clusterState is a directory that exists while a test cluster from make cluster exists.
const clusterState = "/var/lib/towtank-cluster"

// runner runs checks, and records their results.
type runner struct {
	make    func(ctx context.Context, in lane, log io.Writer, args ...string) error
	commit  func() string
	workers int // how many background checks run at once

	mu      sync.Mutex // guards results and out
	results results
	out     io.Writer
}

// selectChecks returns the checks with the given names. If names is empty, it returns all checks that have not passed
// yet.
func (r *runner) selectChecks(all []check, names []string) ([]check, error) {
	for _, name := range names {
		if !slices.ContainsFunc(all, func(c check) bool { return c.name == name }) {
			return nil, fmt.Errorf("-only: there is no check %q; -table lists them", name)
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(c check) bool {
		if len(names) > 0 {
			return !slices.Contains(names, c.name)
		}
		return r.results.byName[c.name].Passed
	}), nil
}

// run runs the given checks. The scheduling classes realTime and background run at the same time. The checks that must
// run alone follow afterwards. A failed check is not an error. The method returns an error only if it is interrupted or
// cannot record a result.
func (r *runner) run(ctx context.Context, due []check) error {
	both, shared := errgroup.WithContext(ctx)
	both.Go(func() error { return r.runLane(shared, due, realTime, 1) })
	both.Go(func() error { return r.runLane(shared, due, background, r.workers) })
	if err := both.Wait(); err != nil {
		return err
	}
	return r.runLane(ctx, due, alone, 1)
}

func (r *runner) runLane(ctx context.Context, due []check, in lane, workers int) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(workers)
	for _, c := range due {
		if c.lane == in {
			group.Go(func() error { return r.runAndRecord(ctx, c) })
		}
	}
	return group.Wait()
}

// runAndRecord runs c, and stores its result unless the run was interrupted.
func (r *runner) runAndRecord(ctx context.Context, c check) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	// Delete the previous result first, because its log is about to be overwritten.
	started := fmt.Sprintf("make %s > %s", strings.Join(c.arguments(), " "), r.results.logPath(c.name))
	if err := r.report(c, nil, started); err != nil {
		return err
	}
	log, err := os.Create(r.results.logPath(c.name))
	if err != nil {
		return err
	}
	commit := r.commit()
	began := time.Now()
	failure := r.runTargets(ctx, c, log)
	outcome := "ok   " + c.name
	if failure != nil {
		outcome = fmt.Sprintf("FAIL %s: %v", c.name, failure)
		fmt.Fprintln(log, outcome)
	}
	if err := errors.Join(log.Close(), context.Cause(ctx)); err != nil {
		return err
	}
	return r.report(c, &result{Passed: failure == nil, Commit: commit, Took: time.Since(began)}, outcome)
}

// report prints the given line, and saves the given result as the latest result of check c. A nil result deletes the
// stored result.
func (r *runner) report(c check, latest *result, line string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintln(r.out, line)
	delete(r.results.byName, c.name)
	if latest != nil {
		r.results.byName[c.name] = *latest
	}
	return r.results.save()
}

// runTargets runs the make targets of check c. If the check creates a test cluster, runTargets deletes that cluster
// afterwards, even after a failure or an interrupt. Such a check fails without running if a test cluster already
// exists.
func (r *runner) runTargets(ctx context.Context, c check, log io.Writer) error {
	if !c.cluster {
		return r.make(ctx, c.lane, log, c.arguments()...)
	}
	if _, err := os.Stat(clusterState); err == nil {
		return errors.New("there is a cluster already: make cluster-down removes it")
	}
	err := r.make(ctx, c.lane, log, c.arguments()...)
	return errors.Join(err, r.make(context.WithoutCancel(ctx), c.lane, log, "cluster-down"))
}

func runMake(ctx context.Context, in lane, log io.Writer, args ...string) error {
	command := append([]string{"make"}, args...)
	if in == background {
		command = append([]string{"nice", "-n", "19"}, command...)
	}
	c := exec.CommandContext(ctx, command[0], command[1:]...)
	// These variables make a test fail instead of skip if root, Open vSwitch or tshark is missing.
	c.Env = append(os.Environ(), "TOWTANK_ROOT=1", "TOWTANK_OVS=1", "TOWTANK_TSHARK=1")
	c.Env = append(c.Env, "MAKEFLAGS=", "MFLAGS=") // make -i release-check must not hide failures
	c.Stdout = log
	c.Stderr = log
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGINT) }
	if err := c.Start(); err != nil {
		return err
	}
	if in == background {
		// With autogroup scheduling, the kernel divides CPU time among sessions, and nice applies only within a
		// session. So lower the session's priority too.
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", c.Process.Pid), []byte("19"), 0)
	}
	return c.Wait()
}
