package spec

import (
	"bytes"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec/backend"
)

// Runner runs a scenario file on a backend. It has the signature of runner.Run.
type Runner func(*lang.File, runner.Options, runner.Observer) (runner.End, error)

var backendIsSimulated bool

// On makes this process run its scenarios with the Runner r instead of the simulator. Each scenario then runs only
// once, because runs on real nodes are not repeatable. Set usesSimWorld if the Runner still uses a simulated world
// (sim.World). If usesSimWorld is false, Scenario.Inspect skips its test.
func On(r Runner, usesSimWorld bool) {
	backend.Run = r
	backendIsSimulated = usesSimWorld
}

// Elsewhere reports whether scenarios run on a backend other than the simulator, where they take real time.
func Elsewhere() bool { return backend.Run != nil }

// skipper is a T that can skip a test.
type skipper interface {
	Skipf(format string, args ...any)
}

// skip skips the test with the given reason. It does nothing if the test's T has no Skipf method.
func (s *Scenario) skip(why string) {
	if t, ok := s.t.(skipper); ok {
		t.Skipf("%s", why)
	}
}

// runElsewhere runs the file f once, with the first seed, on the backend that the function On has selected in place of
// the simulator.
func (s *Scenario) runElsewhere(f *lang.File, text []byte) {
	s.t.Helper()
	var b bytes.Buffer
	end, err := backend.Run(f, runner.Options{Seed: s.seeds[0]}, &report.Text{W: &b, Max: maxReported})
	switch {
	case err != nil:
		s.t.Fatalf("%s%v\n%s", b.String(), err, withLineNumbers(text))
	case end.Outcome == runner.Skip:
		s.skip(end.Why)
	case end.Outcome == runner.Fail:
		s.t.Fatalf("%s\nThe scenario, to keep as %s:\n\n%s", b.String(), f.Name, text)
	}
}
