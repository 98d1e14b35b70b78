package spec

import (
	"bytes"

	"towtank/internal/scenarios/backend"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
)

// Runner runs a scenario file on a backend. It has the signature of scenarios.Run.
type Runner func(*lang.File, scenarios.Options, scenarios.Observer) (scenarios.End, error)

var backendIsSimulated bool

// On makes this process run its scenarios with r instead of the simulator. Each scenario then runs only once, because
// runs on real nodes are not repeatable. simulated tells whether r's nodes belong to a simulated world, which
// Scenario.Inspect needs.
func On(r Runner, simulated bool) {
	backend.Run = r
	backendIsSimulated = simulated
}

// Elsewhere reports whether scenarios run on a backend other than the simulator, where they take real time.
func Elsewhere() bool { return backend.Run != nil }

// skipper is a T that can skip a test.
type skipper interface {
	Skipf(format string, args ...any)
}

// skip skips the test with the reason why, if its T supports skipping.
func (s *Scenario) skip(why string) {
	if t, ok := s.t.(skipper); ok {
		t.Skipf("%s", why)
	}
}

// runElsewhere runs f once, with the first seed, on the backend that On has set.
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
