//go:build linux

// Command releasecheck is make release-check: it runs the long tests in lanes, continues after a failure, and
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
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"towtank/internal/ground/version"
)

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
	r := runner{results: results, out: os.Stdout, make: runMake, commit: commit, workers: runtime.NumCPU()}
	due, err := r.selectChecks(checks, only)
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
		// The lanes then find the programs up to date, and none replaces a program that another one runs.
		if err = runMake(ctx, realTime, os.Stdout, "build"); err != nil {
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

// commit names the checkout's commit, with a suffix if files were changed.
func commit() string {
	out, err := exec.Command("git", "describe", "--always", "--dirty", "--abbrev=8", "--exclude=*").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}
