//go:build linux

// Command releasecheck is make release-check: it runs the long tests one after another, continues after a failure, and
// prints one table. The next run resumes with the checks that have not passed. It runs in the root of a checkout.
//
//	releasecheck [-fresh] [-only NAME,...] [-table]
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"towtank/internal/ground/version"
)

// clusterState exists while there is a cluster of make cluster.
const clusterState = "/var/lib/towtank-cluster"

func main() {
	fresh := flag.Bool("fresh", false, "forget the earlier results")
	only := flag.String("only", "", "run only the checks with these comma-separated `names`, also if they have passed")
	table := flag.Bool("table", false, "only print the table")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	err := release(ctx, *fresh, *table, strings.FieldsFunc(*only, func(r rune) bool { return r == ',' }))
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "release-check:", err)
		os.Exit(1)
	}
}

func release(ctx context.Context, fresh, tableOnly bool, only []string) error {
	// The results of one version say nothing about the next.
	dir := filepath.Join("bin", "release-check", version.Release)
	if fresh {
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
	results, err := openResults(dir)
	if err != nil {
		return err
	}
	r := runner{results: results, out: os.Stdout, make: runMake, commit: commit}
	due, err := r.due(checks, only)
	if err != nil {
		return err
	}
	switch {
	case tableOnly:
	case len(due) == 0 && !results.anyRanOn(commit()):
		err = errors.New("nothing has run on this commit: -only repeats some checks, and -fresh all")
	default:
		if err = findPrograms(due); err != nil {
			return err
		}
		err = r.run(ctx, due)
	}
	if !results.print(os.Stdout, checks, commit()) && err == nil {
		err = errors.New("not all checks have passed")
	}
	return err
}

// findPrograms adds the programs that .ci/run installs to the PATH, and fails at once if the checks need others.
func findPrograms(due []check) error {
	conda := filepath.Join(cmp.Or(os.Getenv("TOWTANK_CACHE"), "/var/cache/towtank"), "conda", "bin")
	errs := []error{os.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin:/sbin:"+conda)}
	for _, c := range due {
		for _, program := range c.needs {
			if _, err := exec.LookPath(program); err != nil {
				errs = append(errs, fmt.Errorf("%s needs %s: see docs/development/testing.md", c.name, program))
			}
		}
	}
	return errors.Join(errs...)
}

// runner runs checks, and records their results.
type runner struct {
	results results
	out     io.Writer
	make    func(ctx context.Context, log io.Writer, args ...string) error
	commit  func() string
}

// due returns the named checks, or without names those that have not passed.
func (r runner) due(all []check, names []string) ([]check, error) {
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

// run returns an error if it was interrupted, or cannot record a result.
func (r runner) run(ctx context.Context, due []check) error {
	for i, c := range due {
		fmt.Fprintf(r.out, "[%d/%d] make %s > %s\n", i+1, len(due), strings.Join(c.arguments(), " "),
			r.results.log(c.name))
		delete(r.results.byName, c.name) // its log is about to be replaced
		if err := r.results.save(); err != nil {
			return err
		}
		log, err := os.Create(r.results.log(c.name))
		if err != nil {
			return err
		}
		commit, began := r.commit(), time.Now()
		failure := r.one(ctx, c, log)
		if failure != nil {
			fmt.Fprintf(io.MultiWriter(r.out, log), "FAIL %s: %v\n", c.name, failure)
		}
		if err := errors.Join(log.Close(), context.Cause(ctx)); err != nil {
			return err
		}
		r.results.byName[c.name] = result{Passed: failure == nil, Commit: commit, Took: time.Since(began)}
		if err := r.results.save(); err != nil {
			return err
		}
	}
	return nil
}

func (r runner) one(ctx context.Context, c check, log io.Writer) error {
	if !c.cluster {
		return r.make(ctx, log, c.arguments()...)
	}
	if _, err := os.Stat(clusterState); err == nil {
		return errors.New("there is a cluster already: make cluster-down removes it")
	}
	err := r.make(ctx, log, c.arguments()...)
	return errors.Join(err, r.make(context.WithoutCancel(ctx), log, "cluster-down"))
}

func runMake(ctx context.Context, log io.Writer, args ...string) error {
	c := exec.CommandContext(ctx, "make", args...)
	// With these, a test that lacks root, Open vSwitch or tshark fails, and is not skipped.
	c.Env = append(os.Environ(), "TOWTANK_ROOT=1", "TOWTANK_OVS=1", "TOWTANK_TSHARK=1")
	c.Stdout, c.Stderr = log, log
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGINT) }
	return c.Run()
}

// commit names the checkout's commit, with a suffix if files were changed.
func commit() string {
	out, err := exec.Command("git", "describe", "--always", "--dirty", "--abbrev=8", "--exclude=*").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}
