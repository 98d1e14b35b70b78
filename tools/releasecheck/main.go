//go:build linux

// Command releasecheck implements make release-check. It runs the long tests, in parallel where possible, continues
// after a failure, and prints a table of results. The next run resumes with the checks that have not passed. Run it in
// the root of a checkout.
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

	"towtank/lib/version"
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
	// Results are stored per version, because they do not carry over to the next version.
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
		// Build first, so that no check rebuilds a program while another check is running it.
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

// findPrograms extends the PATH with the sbin directories and the directory into which .ci/run installs programs. It
// then returns an error that lists each program that the given checks need and that is still missing.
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

// commit returns the abbreviated hash of HEAD, with the suffix -dirty if there are uncommitted changes.
func commit() string {
	out, err := exec.Command("git", "describe", "--always", "--dirty", "--abbrev=8", "--exclude=*").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}
