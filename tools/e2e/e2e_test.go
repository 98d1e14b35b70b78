//go:build linux

package main

import (
	"context"
	"encoding/xml"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/onsi/ginkgo/v2/reporters"
	. "github.com/onsi/gomega"

	"towtank/e2e/machine/pressure"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

// scripted returns a fake test whose successive runs have the given verdicts. Its failures are time-outs.
func scripted(name string, estimate time.Duration, verdicts ...verdict) test {
	run := func(context.Context, []string) outcome {
		v := verdicts[0]
		verdicts = verdicts[1:]
		return outcome{verdict: v, timedOut: v == failed, reason: "the reason of " + name}
	}
	return test{part: "files", name: name, estimate: estimate, selector: nameSelector(name), run: run}
}

// newQueue returns a queue that runs one test at a time, on a machine that has the given stalls during every test.
func newQueue(t *testing.T, out io.Writer, stalls []pressure.Stall) *queue {
	return &queue{
		out:    out,
		jobs:   1,
		logs:   &logStore{dir: t.TempDir()},
		admit:  func() func() { return func() {} },
		stalls: func(_, _ time.Time) []pressure.Stall { return stalls },
	}
}

// runAll returns the results, what was printed while the tests ran, the summary, and whether the run passed.
func runAll(t *testing.T, stalls []pressure.Stall, tests ...test) (_ []result, progress, summary string, ok bool) {
	var running, end strings.Builder
	results := newQueue(t, &running, stalls).run(t.Context(), tests)
	ok = summarize(&end, results, 0, stalls)
	return results, running.String(), end.String(), ok
}

func TestFailureWithoutAStallIsFinal(t *testing.T) {
	g := NewWithT(t)
	results, progress, summary, ok := runAll(t, nil, scripted("a", 1, passed),
		scripted("b", 3, failed, passed, passed, passed), scripted("c", 2, skipped))
	g.Expect(ok).To(BeFalse())
	g.Expect(progress).To(MatchRegexp(`FAIL b .*\n +the reason of b\n +The machine did not stall`))
	g.Expect(summary).To(ContainSubstring("FAIL b\n    the reason of b\n"))
	g.Expect(summary).To(HaveSuffix("e2e: 1 passed, 1 failed, 1 skipped\n"))

	path := filepath.Join(t.TempDir(), "e2e.xml")
	g.Expect(writeJUnit(path, results)).To(Succeed())
	var back reporters.JUnitTestSuites
	g.Expect(readReport(path, xml.Unmarshal, &back)).To(Succeed())
	g.Expect(back).To(And(HaveField("Tests", 3), HaveField("Failures", 1)))
}

func TestOwnLoadDoesNotRepeatATestThatRunsAlone(t *testing.T) {
	flood := scripted("flood", 1, failed, passed, passed, passed)
	flood.alone = true
	_, _, summary, ok := runAll(t, []pressure.Stall{{RunQueue: 50}}, scripted("a", 1, passed), flood)
	NewWithT(t).Expect(ok).To(BeFalse(), summary)
}

func TestRunThatSkipsAWholePartFails(t *testing.T) {
	spec := scripted("spec", 1, passed)
	spec.part = "specs"
	_, _, summary, ok := runAll(t, nil, spec, scripted("a", 1, skipped))
	NewWithT(t).Expect(ok).To(BeFalse(), summary)
}

func TestProgramWithoutAReportFails(t *testing.T) {
	reasons := map[string]string{"exit 0": "no result", "kill -9 $$": "killed", "echo why; false": "why"}
	for script, want := range reasons {
		g := NewWithT(t)
		bin := t.TempDir()
		g.Expect(os.WriteFile(filepath.Join(bin, "towtank"), []byte("#!/bin/sh\n"+script), 0o755)).To(Succeed())
		got := (&finder{bin: bin, dir: bin}).scenarioTest("a.scenario").run(t.Context(), nil)
		g.Expect(got.verdict).To(Equal(failed))
		g.Expect(got.reason).To(ContainSubstring(want))
	}
}

func TestNotesOfAPassedFileAreReported(t *testing.T) {
	g := NewWithT(t)
	var suite report.JUnit
	note := runner.Note{Line: 7, Step: "fail n1 flush", Text: "the fault never occurred"}
	suite.Add("a.scenario", runner.End{Outcome: runner.Pass, Notes: []runner.Note{note}}, nil, "")
	var written strings.Builder
	g.Expect(suite.Write(&written)).To(Succeed())
	bin := t.TempDir()
	towtank := "#!/bin/sh\ncat >\"$7\" <<'END'\n" + written.String() + "\nEND\n"
	g.Expect(os.WriteFile(filepath.Join(bin, "towtank"), []byte(towtank), 0o755)).To(Succeed())

	results, _, summary, ok := runAll(t, nil, (&finder{bin: bin, dir: bin}).scenarioTest("a.scenario"))
	g.Expect(ok).To(BeTrue(), summary)
	g.Expect(summary).To(MatchRegexp(`NOTE a.scenario .*\n +a.scenario:7 note fail n1 flush\n +The fault never`))
	g.Expect(junitCase(results[0]).SystemOut).To(ContainSubstring("a.scenario:7 note"))
}

func TestSkippedFileRunsOnTheKernelDatapathIfThereIsOne(t *testing.T) {
	// This towtank skips kernel.scenario in userspace, and fails any.scenario on the kernel datapath.
	const towtank = `#!/bin/sh
case $TOWTANK_DATAPATH:$8 in
:kernel.scenario) result='<skipped message="for the kernel datapath"/>' ;;
system:any.scenario) result='<failure/>' ;;
*:sim.scenario) result='<skipped message="for sim only"/>' ;;
esac
echo "<testsuite><testcase>$result</testcase></testsuite>" >"$7"
`
	g := NewWithT(t)
	bin := t.TempDir()
	t.Setenv("TOWTANK_DATAPATH", "")
	g.Expect(os.WriteFile(filepath.Join(bin, "towtank"), []byte(towtank), 0o755)).To(Succeed())
	for _, c := range []struct {
		hasKernelDatapath bool
		file              string
		want              verdict
		onKernel          bool
	}{
		{true, "any.scenario", passed, false},
		{true, "kernel.scenario", passed, true},
		{true, "sim.scenario", skipped, false},
		{false, "kernel.scenario", skipped, false},
	} {
		f := &finder{bin: bin, dir: bin, hasKernelDatapath: c.hasKernelDatapath}
		got := f.scenarioTest(c.file).run(t.Context(), nil)
		g.Expect(got.verdict).To(Equal(c.want), "%+v: %s", c, got.reason)
		g.Expect(got.onKernel).To(Equal(c.onKernel), "%+v", c)
	}
}
