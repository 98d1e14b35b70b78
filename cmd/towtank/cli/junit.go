package cli

import (
	"cmp"
	"fmt"
	"os"

	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

// teeObserver forwards every result to two observers.
type teeObserver struct{ first, second runner.Observer }

func (b teeObserver) Step(s runner.Step) {
	b.first.Step(s)
	b.second.Step(s)
}

func (b teeObserver) Stopped(s runner.Step) {
	for _, o := range []runner.Observer{b.first, b.second} {
		o.Stopped(s)
	}
}

func (b teeObserver) Invariant(i runner.Invariant) {
	b.first.Invariant(i)
	b.second.Invariant(i)
}

func (b teeObserver) End(e runner.End) {
	b.first.End(e)
	b.second.End(e)
}

// writeJUnit writes the results of all scenario files to the file of --junit, as one JUnit test suite.
func writeJUnit(o *runOptions, paths []string, outcomes []*fileResult) error {
	suite := report.JUnit{Name: fmt.Sprintf("towtank %s seed=%d", o.backend, o.seed)}
	for i, x := range outcomes {
		suite.Add(nameOf(paths[i]), x.end, cmp.Or(x.invalidErr, x.runErr), x.junitText.String())
	}
	f, err := os.Create(o.junit)
	if err != nil {
		return fmt.Errorf("--junit: %w", err)
	}
	defer f.Close()
	if err := cmp.Or(suite.Write(f), f.Close()); err != nil {
		return fmt.Errorf("--junit: %w", err)
	}
	return nil
}
