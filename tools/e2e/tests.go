//go:build linux

package main

import (
	"cmp"
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/onsi/ginkgo/v2/reporters"
	"github.com/onsi/ginkgo/v2/types"

	"towtank/e2e/machine/prereq"
	"towtank/lib/manifest"
	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
)

// These are the locations of the Go tests that run on real nodes: a glob for the files of the Ginkgo suites, and the
// package of the whole-node tests.
const (
	suitePackages = "scenarios/suites/*/*_test.go"
	nodePackage   = "e2e/netns"
)

// Estimated durations of one scenario step and of one Ginkgo spec.
const (
	perStep = 200 * time.Millisecond
	perSpec = 20 * time.Second
)

// finder discovers the tests to run. Its field bin is the directory of the compiled programs. Its field dir is the
// directory into which the tests write their reports.
type finder struct {
	options
	bin, dir string
	reports  atomic.Int64
	// hasKernelDatapath is set if the kernel has the openvswitch module.
	hasKernelDatapath bool
}

func findTests(ctx context.Context, o options, dir string) ([]test, error) {
	bin, err := filepath.Abs("bin")
	if err != nil {
		return nil, err
	}
	f := &finder{options: o, bin: bin, dir: dir, hasKernelDatapath: prereq.KernelDatapath.Probe() == nil}
	tests, err := f.scenarioTests()
	if err != nil || o.onlyFiles {
		return tests, err
	}
	packages := suiteDirs()
	if !o.core && o.jitterRuns == 0 {
		packages = append(packages, nodePackage)
	}
	const tags = "towtank_real,kustomize_disable_go_plugin_support" // the second halves the time to link
	build := []string{"go", "test", "-c", "-vet=off", "-tags", tags, "-o", bin + "/tests/"}
	for _, p := range packages {
		build = append(build, "./"+p)
	}
	if built := execute(ctx, ".", nil, build...); built.err != nil {
		return nil, fmt.Errorf("building the tests: %w\n%s", built.err, built.output)
	}
	for _, p := range packages {
		list := f.specTests
		if p == nodePackage {
			list = f.nodeTests
		}
		more, err := list(ctx, p)
		if err == nil && len(more) == 0 {
			err = errors.New("there are none")
		}
		if err != nil {
			return nil, fmt.Errorf("listing the tests of %s: %w", p, err)
		}
		tests = append(tests, more...)
	}
	return tests, nil
}

func suiteDirs() (dirs []string) {
	files, _ := filepath.Glob(suitePackages) // the pattern is valid
	for _, file := range files {
		if dir := filepath.Dir(file); len(dirs) == 0 || dirs[len(dirs)-1] != dir {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// nextReportPath returns a new, unique path for a report file in f.dir.
func (f *finder) nextReportPath() string {
	return filepath.Join(f.dir, fmt.Sprint(f.reports.Add(1)))
}

// goTest runs the compiled test binary of pkg with args, on the datapath d.
func (f *finder) goTest(ctx context.Context, d datapath, pkg string, args ...string) execution {
	program := filepath.Join(f.bin, "tests", filepath.Base(pkg)+".test")
	env := append([]string{"TOWTANK_BACKEND=" + d.backend, "TOWTANK_E2E=1", "TOWTANK_PROGRAMS=" + f.bin}, d.env...)
	args = append([]string{program, "-test.timeout=30m"}, args...)
	if pkg == nodePackage {
		return execute(ctx, pkg, env, args...)
	}
	return executeShared(ctx, pkg, env, args...)
}

// scenarioTests returns a test for each scenario file that the command line names. For a directory on the command line,
// it returns a test for each scenario below it, except in testdata subdirectories.
func (f *finder) scenarioTests() (tests []test, err error) {
	for _, root := range f.scenarios {
		err = errors.Join(err, filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case e.IsDir() && e.Name() == "testdata" && path != root:
				return fs.SkipDir
			case !e.IsDir() && (path == root || filepath.Ext(path) == ".scenario"):
				tests = append(tests, f.scenarioTest(path))
			}
			return nil
		}))
	}
	if err == nil && len(tests) == 0 {
		err = fmt.Errorf("there is no scenario in %s", strings.Join(f.scenarios, ", "))
	}
	return tests, err
}

func (f *finder) scenarioTest(path string) test {
	maxAdvance := time.Minute
	selector := []string{"-files", path}
	if f.long {
		maxAdvance = time.Hour
		selector = []string{"-long", "-files", path}
	}
	run := func(ctx context.Context, d datapath) outcome {
		report := f.nextReportPath()
		e := executeShared(ctx, ".", d.env, filepath.Join(f.bin, "towtank"), "run", "--backend", "netns",
			"--max-advance", maxAdvance.String(), "--junit", report, path)
		var suite reporters.JUnitTestSuite
		if readReport(report, xml.Unmarshal, &suite) != nil || len(suite.TestCases) != 1 {
			return e.failure()
		}
		switch c := suite.TestCases[0]; {
		case c.Skipped != nil:
			return outcome{verdict: skipped, reason: c.Skipped.Message, cpu: e.cpu}
		case e.err != nil || c.Failure != nil || c.Error != nil:
			o := e.failure()
			o.timedOut = c.Failure != nil && c.Failure.Type == failure.Timeout
			return o
		}
		return outcome{verdict: passed, notes: suite.TestCases[0].SystemOut, cpu: e.cpu}
	}
	t := test{part: "scenarios", name: path, estimate: perStep, selector: selector, run: f.withKernelFallback(run)}
	steps, err := netnsSteps(path)
	if err != nil { // towtank run reports the error
		t.suitsJitter = true
		return t
	}
	t.estimate = estimate(steps, maxAdvance)
	isNamed := slices.Contains(f.scenarios, path)
	t.suitsJitter = isNamed || slices.ContainsFunc(steps, isDisruptive)
	return t
}

// netnsSteps returns the steps of the scenario file at path that run on the netns backend.
func netnsSteps(path string) ([]lang.Instance, error) {
	data, err := manifest.ReadFile(path)
	if err != nil {
		return nil, err
	}
	file, err := lang.Parse(path, data)
	if err != nil {
		return nil, err
	}
	steps, err := file.Expand()
	return slices.DeleteFunc(steps, func(s lang.Instance) bool { return !s.RunsOn("netns") }), err
}

// estimate returns the expected duration of a scenario's steps. On real nodes, the "advance" steps sleep. If their
// durations add up to more than maxAdvance, the scenario will be skipped, and estimate returns 0.
func estimate(steps []lang.Instance, maxAdvance time.Duration) time.Duration {
	var work, sleep time.Duration
	for _, s := range steps {
		work += perStep
		if advance, is := s.Step.(lang.Advance); is {
			sleep += advance.Duration
		}
	}
	if sleep > maxAdvance {
		return 0
	}
	return work + sleep
}

// specTests returns a test for each Ginkgo spec in pkg, which it finds with a dry run.
func (f *finder) specTests(ctx context.Context, pkg string) (tests []test, err error) {
	labels := ""
	list := f.nextReportPath()
	if f.core {
		labels = "core"
	}
	args := []string{"-ginkgo.dry-run", "-ginkgo.label-filter=" + labels, "-ginkgo.json-report=" + list}
	e := f.goTest(ctx, userspaceDatapath, pkg, args...)
	var suites []types.Report
	if err := cmp.Or(e.err, readReport(list, json.Unmarshal, &suites)); err != nil {
		return nil, fmt.Errorf("%w\n%s", err, e.output)
	}
	for _, suite := range suites {
		for _, spec := range suite.SpecReports.WithLeafNodeType(types.NodeTypeIt).WithState(types.SpecStatePassed) {
			tests = append(tests, f.specTest(pkg, suite.SuiteDescription, spec.FullText()))
		}
	}
	return tests, nil
}

func (f *finder) specTest(pkg, suite, text string) test {
	run := func(ctx context.Context, d datapath) outcome {
		report := f.nextReportPath()
		focus := "-ginkgo.focus=^" + regexp.QuoteMeta(suite+" "+text) + "$"
		e := f.goTest(ctx, d, pkg, focus, "-ginkgo.no-color", "-ginkgo.silence-skips", "-ginkgo.json-report="+report)
		var suites []types.Report
		if readReport(report, json.Unmarshal, &suites) != nil || len(suites) != 1 {
			return e.failure()
		}
		for _, spec := range suites[0].SpecReports {
			switch {
			case spec.FullText() != text:
			case e.err != nil:
				o := e.failure()
				o.timedOut = hasTimedOut(spec)
				return o
			case spec.State == types.SpecStatePassed:
				return outcome{verdict: passed, cpu: e.cpu}
			// no message means filtered out by the focus
			case spec.State == types.SpecStateSkipped && spec.Failure.Message != "":
				return outcome{verdict: skipped, reason: spec.Failure.Message, cpu: e.cpu}
			}
		}
		return e.failure()
	}
	name := suite + ": " + text
	return test{
		part:        "specs",
		name:        name,
		estimate:    perSpec,
		suitsJitter: true, // the steps of a spec are unknown until it runs
		selector:    nameSelector(name),
		run:         f.withKernelFallback(run),
	}
}

// hasTimedOut reports whether the only failure of a spec is a time-out.
func hasTimedOut(spec types.SpecReport) bool {
	isTimeout := func(entry types.ReportEntry) bool { return entry.Name == failure.Timeout }
	return len(spec.AdditionalFailures) == 0 && slices.ContainsFunc(spec.ReportEntries, isTimeout)
}

// nodeTests returns a test for each Go test in package pkg whose name starts with TestShow. These tests cover behaviour
// that needs real nodes, such as large transfers. They saturate the machine or measure time, so they run alone.
func (f *finder) nodeTests(ctx context.Context, pkg string) (tests []test, err error) {
	list := f.goTest(ctx, userspaceDatapath, pkg, "-test.list=^TestShow")
	if list.err != nil {
		return nil, fmt.Errorf("%w\n%s", list.err, list.output)
	}
	for _, name := range strings.Fields(list.output) {
		run := func(ctx context.Context, env []string) outcome {
			e := f.goTest(ctx, userspaceDatapath.withEnv(env), pkg, "-test.v", "-test.run=^"+name+"$")
			if e.err != nil || !strings.Contains(e.output, "--- PASS: "+name+" ") { // a skip counts as a failure
				return e.failure()
			}
			return outcome{verdict: passed, cpu: e.cpu}
		}
		tests = append(tests, test{part: "node tests", name: name, alone: true, selector: nameSelector(name), run: run})
	}
	return tests, nil
}

// readReport decodes the report at path and then removes the file.
func readReport(path string, unmarshal func([]byte, any) error, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return errors.Join(unmarshal(data, into), os.Remove(path))
}
