//go:build linux

package main

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// A failed test is repeated alone repeatsPerFailure times, to show whether it fails always or by chance. Only the first
// maxRepeatedFailures are, so that a change that breaks every test does not make the run take days.
const (
	repeatsPerFailure   = 3
	maxRepeatedFailures = 5
)

// repeatFailures repeats the failed tests among results alone, and updates their results.
func (q *queue) repeatFailures(ctx context.Context, results []result) {
	failures := 0
	for i, first := range results {
		if first.verdict != failed {
			continue
		}
		runs := 0
		switch {
		case failures < maxRepeatedFailures:
			runs = repeatsPerFailure
		case first.isExcusable():
			runs = 1
		}
		results[i] = q.repeat(ctx, first, runs)
		if results[i].verdict == failed {
			failures++
		}
	}
}

// isExcusable reports whether a stall of the machine shortly before the failure (see stallWindow) can explain it. A
// stall explains only a time-out, and never a violated invariant or a packet that arrived.
func (r result) isExcusable() bool { return r.timedOut && len(r.stalls) > 0 }

// repeat runs the test that failed in first up to runs times, and returns the test's final result. An excusable
// failure is excused if the very next run passes.
func (q *queue) repeat(ctx context.Context, first result, runs int) result {
	for i := 0; i < runs && ctx.Err() == nil; i++ {
		again := q.runOne(ctx, first.test, discardLogs)
		q.print(ctx, "again", again)
		if i == 0 && first.isExcusable() && again.verdict == passed {
			again.firstRun = &first
			return again
		}
		first.repeats = append(first.repeats, again)
	}
	return first
}

// describeRepeats returns a sentence about how often the failed test of r failed when it was repeated.
func describeRepeats(r result) string {
	if len(r.repeats) == 0 {
		return fmt.Sprintf("It was not repeated: only the first %d failed tests are.", maxRepeatedFailures)
	}
	verdicts := tallyOf(r.repeats).verdicts
	text := fmt.Sprintf("It failed again in %d of %d runs alone", verdicts[failed], len(r.repeats))
	if verdicts[skipped] > 0 {
		text += fmt.Sprintf(", and was skipped in %d", verdicts[skipped])
	}
	return text + "."
}

// command returns a shell command that runs only t, with the same seed. It keeps the logs of this run.
func (t test) command() string {
	words := []string{"sudo", "bash", "e2e/run.sh", "-keep-logs"}
	if t.seed > 0 {
		words = append(words, "-jitter", "1", "-seed", fmt.Sprint(t.seed))
	}
	words = slices.Concat(words, t.selector)
	for i, word := range words {
		words[i] = shellQuote(word)
	}
	return strings.Join(words, " ")
}

// nameSelector returns the arguments that select only the test with the given name.
func nameSelector(name string) []string {
	return []string{"-run", "^" + regexp.QuoteMeta(name) + "$"}
}

var plainWord = regexp.MustCompile(`^[A-Za-z0-9_./-]+$`)

func shellQuote(word string) string {
	if plainWord.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
