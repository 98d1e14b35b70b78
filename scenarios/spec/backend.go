package spec

import (
	"bytes"

	"towtank/internal/backend"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
)

// Runner runs a file somewhere else than in the simulator.
type Runner func(*lang.File, scenarios.Options, scenarios.Observer) (scenarios.End, error)

var backendIsSimulated bool

// On has the scenarios of this process run on a backend, once each: where it is real, no two runs are the same.
// inside says whether its nodes are those of a simulated world, which a test may inspect.
func On(r Runner, simulated bool) {
	backend.Run = r
	backendIsSimulated = simulated
}

// Elsewhere reports whether scenarios run on another backend than the simulator, where each takes its time.
func Elsewhere() bool { return backend.Run != nil }

// skipper is a T that can say that a test did not run.
type skipper interface {
	Skipf(format string, args ...any)
}

// skip says that a scenario does not run on the backend.
func (s *Scenario) skip(why string) {
	if t, ok := s.t.(skipper); ok {
		t.Skipf("%s", why)
	}
}

// runElsewhere runs a file on the backend once.
func (s *Scenario) runElsewhere(f *lang.File, text []byte) {
	s.t.Helper()
	var b bytes.Buffer
	end, err := backend.Run(f, scenarios.Options{Seed: s.seeds[0]}, &report.Text{W: &b, Max: maxReported})
	switch {
	case err != nil:
		s.t.Fatalf("%s%v\n%s", b.String(), err, withLineNumbers(text))
	case end.Outcome == scenarios.Skip:
		s.skip(end.Why)
	case end.Outcome == scenarios.Fail:
		s.t.Fatalf("%s\nThe scenario, to keep as %s:\n\n%s", b.String(), f.Name, text)
	}
}
