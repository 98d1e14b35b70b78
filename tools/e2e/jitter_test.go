//go:build linux

package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	. "github.com/onsi/gomega"
)

func TestRotationGivesEachRunASeedAndDropsSkippedTests(t *testing.T) {
	g := NewWithT(t)
	var runs []string
	fake := func(name string, v verdict) test {
		return test{name: name, run: func(_ context.Context, env []string) outcome {
			runs = append(runs, name+strings.TrimPrefix(env[len(env)-1], "TOWTANK_JITTER="))
			return outcome{verdict: v}
		}}
	}
	var progress strings.Builder
	tests := []test{fake("a", passed), fake("s", skipped), fake("f", failed)}
	newQueue(t, &progress, nil).runJittered(t.Context(), tests, 5, 11)
	g.Expect(strings.Join(runs, " ")).To(Equal("a11 s12 f13 a14 f15 a16 f13 f13 f13 f15 f15 f15"))
	g.Expect(progress.String()).To(ContainSubstring("[5/5] pass a, seed 16 "))
}

// The skipped test ends only after the other test has started, when the rotation has no further run to start.
func TestSkipAmongTheLastRunsIsReplaced(t *testing.T) {
	started := make(chan struct{})
	signalStart := sync.OnceFunc(func() { close(started) })
	skips := test{name: "s", run: func(context.Context, []string) outcome {
		<-started
		return outcome{verdict: skipped}
	}}
	passes := test{name: "a", run: func(context.Context, []string) outcome {
		signalStart()
		return outcome{verdict: passed}
	}}
	q := newQueue(t, io.Discard, nil)
	q.jobs = 4
	results := q.runJittered(t.Context(), []test{skips, passes}, 2, 1)
	NewWithT(t).Expect(tallyOf(results).verdicts).To(Equal(map[verdict]int{passed: 2, skipped: 1}))
}

func TestRotationEndsWhenAllTestsAreSkipped(t *testing.T) {
	results := newQueue(t, io.Discard, nil).runJittered(t.Context(), []test{scripted("s", 1, skipped)}, 10, 1)
	NewWithT(t).Expect(results).To(HaveLen(1))
}

func TestJitterSelectsFilesByTheirSteps(t *testing.T) {
	for _, c := range []struct {
		step          string
		isNamed, want bool
	}{
		{"agent n1 restart", false, true},
		{"advance 5s", false, true},
		{"advance 1s", false, false},
		{"[sim] agent n1 restart", false, false},
		{"settle", false, false},
		{"settle", true, true},
		{"advance 2m", true, false},
	} {
		g := NewWithT(t)
		dir := t.TempDir()
		path := filepath.Join(dir, "a.scenario")
		g.Expect(os.WriteFile(path, []byte("nodes n1\n"+c.step+"\n"), 0o644)).To(Succeed())
		f := &finder{options: options{scenarios: []string{dir}}}
		if c.isNamed {
			f.scenarios = []string{path}
		}
		tests, err := f.scenarioTests()
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(len(jitterTests(tests, 1)) == 1).To(Equal(c.want), "%+v", c)
	}
}
