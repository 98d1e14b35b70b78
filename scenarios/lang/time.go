package lang

import "time"

// Settle is the step that runs the cluster until it has no work left. The step fails if that takes too long.
type Settle struct {
	// Within is the time limit. 0 means DefaultSettle.
	Within time.Duration
}

// DefaultSettle is the time limit of a settle step that has no within= option.
const DefaultSettle = 30 * time.Second

func (s Settle) String() string { return text(s) }

func (s Settle) syntax(x *syntax) Step {
	x.command("settle", "runs the cluster until it has no work left; fails if that takes longer than within")
	x.options(duration("within", "30s", &s.Within, time.Nanosecond))
	return s
}

// Advance is the step that runs the cluster for a fixed duration.
type Advance struct{ Duration time.Duration }

func (s Advance) String() string { return text(s) }

func (s Advance) syntax(x *syntax) Step {
	x.command("advance", "lets time pass")
	x.arg(duration("DURATION", "", &s.Duration, 0))
	return s
}

// StepEvents is the step that runs the next N events of the simulator.
type StepEvents struct {
	// N is the number of events; 0 stands for 1.
	N int
}

func (s StepEvents) String() string { return text(s) }

func (s StepEvents) syntax(x *syntax) Step {
	x.command("step", "runs N single events (simulator only)")
	x.optionalArg(number("N", &s.N, 1, maxCount))
	return s
}
