package failure

// Opinion is what the reference model says about a failed expectation. The shrinker cannot run a correct agent, so it
// needs the model to tell whether a smaller scenario would pass with one.
type Opinion int

const (
	// NotAsked is the Opinion outside the shrinker, and for failures that are not expectations.
	NotAsked Opinion = iota
	// CannotTell means that the model predicts no result, or not all that the expectation is about.
	CannotTell
	// Doubts means that the model allows a new connection a result that fails the expectation. The expectation may
	// still be right, because of earlier connections.
	Doubts
	// Agrees means that every result that the model allows meets the expectation, and that the invariants reject the
	// actual result too.
	Agrees
	// Contradicts means that no result that the model allows meets the expectation, and that the invariants accept the
	// actual result. The mistake is then in the scenario.
	Contradicts
)

// IsOpen reports whether the model was asked, and has left open whether the expectation is right.
func (o Opinion) IsOpen() bool { return o == CannotTell || o == Doubts }
