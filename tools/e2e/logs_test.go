//go:build linux

package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
)

// The fake towtank writes the number of its run and its seed into its logs. It always fails bad.scenario.
func TestOnlyTheLogsOfTheFirstFailureAreKept(t *testing.T) {
	const towtank = `#!/bin/sh
echo run >>"$0.$8"
run=$(grep -c run "$0.$8")
echo "run $run, seed $TOWTANK_JITTER" >"${TOWTANK_LOGS:?}/agent.log"
echo "output $run"
case $8 in
bad.scenario) result='<failure/>' ;;
sim.scenario) result='<skipped/>' ;;
esac
echo "<testsuite><testcase>$result</testcase></testsuite>" >"$7"
`
	g := NewWithT(t)
	bin := t.TempDir()
	g.Expect(os.WriteFile(filepath.Join(bin, "towtank"), []byte(towtank), 0o755)).To(Succeed())
	f := &finder{bin: bin, dir: bin}
	tests := []test{f.scenarioTest("sim.scenario"), f.scenarioTest("good.scenario"), f.scenarioTest("bad.scenario")}
	q := newQueue(t, io.Discard, nil)
	var summary strings.Builder
	summarize(&summary, q.runJittered(t.Context(), tests, 2, 1), 0, nil)

	kept := filepath.Join(q.logs.dir, "bad.scenario-seed-3")
	g.Expect(filepath.Glob(filepath.Join(q.logs.dir, "*"))).To(ConsistOf(kept))
	g.Expect(os.ReadFile(filepath.Join(kept, "agent.log"))).To(BeEquivalentTo("run 1, seed 3\n"))
	g.Expect(os.ReadFile(filepath.Join(kept, "output.txt"))).To(HavePrefix("output 1\n"))
	g.Expect(summary.String()).To(ContainSubstring("Logs of the first failure: " + kept + "\n"))
}

func TestTestsWithSimilarLongNamesKeepSeparateLogs(t *testing.T) {
	g := NewWithT(t)
	long := strings.Repeat("word ", 100)
	results, _, _, _ := runAll(t, nil, scripted(long+"a"+long, 1, failed, failed, failed, failed),
		scripted(long+"b"+long, 1, failed, failed, failed, failed))
	for _, r := range results {
		g.Expect(os.ReadFile(filepath.Join(r.logs, "output.txt"))).To(BeEquivalentTo("the reason of " + r.name))
	}
}

func TestLogsOfThePreviousRunAreRemovedUnlessKept(t *testing.T) {
	g := NewWithT(t)
	t.Chdir(t.TempDir())
	old := filepath.Join(logsPath, "old")
	g.Expect(os.MkdirAll(old, 0o755)).To(Succeed())
	g.Expect(openLogStore(logsPath, true)).Error().NotTo(HaveOccurred())
	g.Expect(old).To(BeADirectory())

	logs, err := openLogStore(logsPath, false)
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(old).NotTo(BeADirectory())
	g.Expect(logs.create()).To(HavePrefix("/"))
}
