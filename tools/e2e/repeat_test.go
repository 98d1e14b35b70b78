//go:build linux

package main

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/e2e/machine/pressure"
)

var oneStall = []pressure.Stall{{From: time.Unix(0, 0), To: time.Unix(2, 0)}}

func TestSummaryAndJUnitCountTheRepeats(t *testing.T) {
	for want, verdicts := range map[string][]verdict{
		"It failed again in 0 of 3 runs alone.":                       {failed, passed, passed, passed},
		"It failed again in 2 of 3 runs alone.":                       {failed, failed, passed, failed},
		"It failed again in 1 of 3 runs alone, and was skipped in 1.": {failed, skipped, passed, failed},
	} {
		g := NewWithT(t)
		results, _, summary, ok := runAll(t, nil, scripted("a", 1, passed), scripted("b", 1, verdicts...))
		g.Expect(ok).To(BeFalse())
		g.Expect(summary).To(ContainSubstring(want))
		g.Expect(summary).To(ContainSubstring("To repeat it: sudo bash e2e/run.sh -keep-logs -run '^b$'\n"))
		g.Expect(junitCase(results[1]).Failure.Description).To(ContainSubstring(want))
	}
}

func TestOnlyTheFirstRepeatExcusesAFailureDuringAStall(t *testing.T) {
	for second, heading := range map[verdict]string{passed: "REPEATED", failed: "FAIL", skipped: "FAIL"} {
		g := NewWithT(t)
		flaky := scripted("b", 1, failed, second, passed, passed)
		_, _, summary, ok := runAll(t, oneStall, scripted("a", 1, passed), flaky)
		g.Expect(ok).To(Equal(second == passed), "the second run: %s", second)
		g.Expect(summary).To(MatchRegexp(heading + ` b.*\n +the reason of b\n +The machine stalled.*fired 2s late`))
		g.Expect(summary).To(ContainSubstring("Logs of the first failure: "))
	}
}

func TestStallExcusesOnlyATimeout(t *testing.T) {
	leak := scripted("leak", 1, failed, passed, passed, passed)
	run := leak.run
	leak.run = func(ctx context.Context, env []string) outcome {
		o := run(ctx, env)
		o.timedOut = false
		return o
	}
	_, _, summary, _ := runAll(t, oneStall, scripted("a", 1, passed), leak)
	NewWithT(t).Expect(summary).To(HaveSuffix("e2e: 1 passed, 1 failed, 0 skipped\n"))
}

// alwaysFailing returns as many tests as are repeated at most. Each fails in its first run and in all repeats.
func alwaysFailing() (tests []test) {
	for i := range maxRepeatedFailures {
		tests = append(tests, scripted(fmt.Sprint(i), 1, failed, failed, failed, failed))
	}
	return tests
}

func TestOnlyTheFirstFailuresAreRepeated(t *testing.T) {
	g := NewWithT(t)
	_, progress, summary, _ := runAll(t, nil, append(alwaysFailing(), scripted("last", 1, failed, passed))...)
	g.Expect(strings.Count(progress, "[again]")).To(Equal(15))
	g.Expect(summary).To(MatchRegexp(`FAIL last\n.*\n.*\n +It was not repeated: only the first 5 failed tests are`))
}

func TestStallExcusesAFailureBeyondTheLimitOfRepeats(t *testing.T) {
	_, _, summary, _ := runAll(t, oneStall, append(alwaysFailing(), scripted("last", 1, failed, passed))...)
	NewWithT(t).Expect(summary).To(HaveSuffix(
		"e2e: 1 passed (1 only when repeated: see REPEATED above), 5 failed, 0 skipped\n"))
}

// A real shell splits the command, and the resulting pattern must select the spec but not one with a longer name.
func TestRepeatCommandSelectsOnlyItsSpec(t *testing.T) {
	g := NewWithT(t)
	f := &finder{}
	spec := f.specTest("pods", "Pods", `a Pod's "ADD" (costs $1)`)
	spec.seed = 7
	out, err := exec.Command("sh", "-c", `printf '%s\n' `+spec.command()).Output()
	g.Expect(err).NotTo(HaveOccurred())
	words := strings.Split(strings.TrimSpace(string(out)), "\n")
	g.Expect(words).To(HaveExactElements("sudo", "bash", "e2e/run.sh", "-keep-logs", "-jitter", "1", "-seed", "7", "-run",
		HavePrefix("^Pods")))

	o := options{namePattern: regexp.MustCompile(words[9])}
	other := test{name: spec.name + " twice"}
	g.Expect(o.selectTests([]test{other, spec})).To(HaveExactElements(WithTransform(test.title, Equal(spec.title()))))
	g.Expect(o.selectTests([]test{other})).Error().To(MatchError(ContainSubstring("no test has a name")))
}

func TestRepeatCommandOfAFileKeepsLong(t *testing.T) {
	f := &finder{options: options{long: true}}
	NewWithT(t).Expect(f.scenarioTest("a.scenario").command()).To(Equal("sudo bash e2e/run.sh -keep-logs -long -files a.scenario"))
}
