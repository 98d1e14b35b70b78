package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
)

// shrinkCatches shrinks the seed and the scenario that have caught a planted bug. It does nothing without the flag
// -out.
func (s *search) shrinkCatches(ctx context.Context, r *result) error {
	if s.out != "" && r.seed != 0 {
		if err := s.shrink(ctx, r.m.Bug, trial{Seed: r.seed, Profile: r.m.Profile}, ""); err != nil {
			return err
		}
	}
	if s.out != "" && r.scenario != "" {
		return s.shrink(ctx, r.m.Bug, trial{Scenario: r.scenario, Replay: true}, "-scenario")
	}
	return nil
}

// shrink reduces the trial t, which fails with the given bug, and writes the result to the directory that the flag -out
// names. suffix ends the name of that file. shrink returns an error unless the file fails with the bug and passes
// without it, as a regression test must.
func (s *search) shrink(ctx context.Context, bug int, t trial, suffix string) error {
	to, err := filepath.Abs(filepath.Join(s.out, fmt.Sprintf("bug-%03d%s.scenario", bug, suffix)))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(s.out, 0o755); err != nil {
		return err
	}
	if err := s.runControl(ctx, t); err != nil {
		return err
	}
	t.ShrinkTo = to
	t.Within = s.shrinkLimit
	original, err := s.firstFailure(ctx, bug, []trial{t}, s.seedPeriod)
	if err != nil {
		return err
	}
	if original.aborted || original.finding == "" {
		// A spec may have failed at an assertion that its scenario does not record, and a bug may make a test hang.
		why := cmp.Or(original.finding, "it passes a replay")
		fmt.Fprintf(os.Stderr, "bug %d: %s was not shrunk: %s\n", bug, t, why)
		return nil
	}
	shrunk := trial{Scenario: to, Replay: true}
	again, err := s.firstFailure(ctx, bug, []trial{shrunk}, s.seedPeriod)
	if err != nil {
		return err
	}
	if again.finding == "" || again.aborted {
		return fmt.Errorf("%s does not fail with the bug as its original does: %q", to, again.finding)
	}
	return s.runControl(ctx, shrunk)
}
