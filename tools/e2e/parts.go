//go:build linux

package main

import (
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/onsi/ginkgo/v2/reporters"
)

type (
	suite    = reporters.JUnitTestSuite
	testCase = reporters.JUnitTestCase
)

// part is one program that runs tests. run returns the results that it has, also with an error.
type part struct {
	name string
	run  func(context.Context) ([]suite, error)
}

// parts returns the parts in the order in which they run. They write their reports into dir.
func parts(o options, dir string) []part {
	suites := func(ctx context.Context) ([]suite, error) {
		report, labels := filepath.Join(dir, "suites.xml"), ""
		if o.core {
			labels = "core"
		}
		// JOBS and FOCUS are cleared because make would pass on those of its caller.
		variables := []string{"BACKEND=netns", "JOBS=", "FOCUS=", "LABELS=" + labels, "JUNIT=" + report}
		err := command(ctx, "make", append(variables, "--silent", "suites")...).Run()
		var all reporters.JUnitTestSuites
		err = errors.Join(err, readXML(report, &all))
		return all.TestSuites, err
	}
	scenarios := func(ctx context.Context) ([]suite, error) {
		report := filepath.Join(dir, "scenarios.xml")
		args := []string{"run", "--backend", "netns", "--jobs", fmt.Sprint(o.jobs), "--junit", report}
		if o.long {
			args = append(args, "--max-advance", "1h")
		}
		err := command(ctx, "bin/towtank", append(args, o.scenarios...)...).Run()
		var one suite
		err = errors.Join(err, readXML(report, &one))
		return []suite{one}, err
	}
	all := []part{{"suites", suites}, {"scenarios", scenarios}}
	if !o.core {
		all = append(all, part{"node tests", nodeTests})
	}
	return all
}

// nodeTests runs the Go tests of what only real nodes can show, such as large transfers.
func nodeTests(ctx context.Context) ([]suite, error) {
	bin, err := filepath.Abs("bin")
	if err != nil {
		return nil, err
	}
	c := command(ctx, "go", "test", "-json", "-count=1", "-timeout=30m", "-run=^TestShow", "./e2e/netns")
	c.Env, c.Stdout = append(os.Environ(), "TOWTANK_E2E=1", "TOWTANK_PROGRAMS="+bin), nil
	events, err := c.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := c.Start(); err != nil {
		return nil, err
	}
	s, err := followGoTest(events, os.Stdout)
	return []suite{s}, errors.Join(err, c.Wait())
}

// followGoTest reads the output of go test -json. It prints a line for each test that ends, and the output of those
// that fail.
func followGoTest(events io.Reader, w io.Writer) (suite, error) {
	s := suite{Name: "node tests"}
	output := map[string]string{}
	for decoder := json.NewDecoder(events); decoder.More(); {
		var e struct {
			Action, Package, Test, Output string
			Elapsed                       float64
		}
		if err := decoder.Decode(&e); err != nil {
			_, _ = io.Copy(w, events) // the program would block on a full pipe
			return s, fmt.Errorf("reading the output of go test: %w", err)
		}
		output[e.Test] += e.Output
		c := testCase{Name: e.Test, Classname: e.Package, Time: e.Elapsed}
		switch e.Action {
		case "pass":
		case "skip":
			c.Skipped = &reporters.JUnitSkipped{Message: output[e.Test]}
		case "fail":
			c.Failure = &reporters.JUnitFailure{Message: "failed", Description: output[e.Test]}
			fmt.Fprint(w, output[e.Test])
		default:
			continue
		}
		if e.Test != "" {
			s.TestCases = append(s.TestCases, c)
			fmt.Fprintf(w, "%s %s (%.0fs)\n", e.Action, e.Test, e.Elapsed)
		}
	}
	return s, nil
}

// command prints the program's output as it comes. If ctx ends, the program and its children get the time to remove
// their namespaces.
func command(ctx context.Context, program string, args ...string) *exec.Cmd {
	c := exec.CommandContext(ctx, program, args...)
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGINT) }
	return c
}

func readXML(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("it wrote no results: %w", err)
	}
	if err := xml.Unmarshal(data, into); err != nil {
		return fmt.Errorf("its results cannot be read: %w", err)
	}
	return nil
}
