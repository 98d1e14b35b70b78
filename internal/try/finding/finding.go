// Package finding defines Finding, the type in which every stage of towtank try reports a problem. Each finding names
// the check that produced it. The checks are described in package checks.
package finding

import (
	"fmt"
	"strings"
)

// Level is the severity of a finding.
type Level string

// These are the values of Level. An error makes towtank try fail, and a note never does. A warning makes it fail only
// with --strict, and only if the warning is not already in the earlier version of the input (see Finding.Old).
const (
	Error   Level = "error"
	Warning Level = "warning"
	Note    Level = "note"
)

// Finding is a problem or a note for the reviewer, usually attached to a line of the input.
type Finding struct {
	// Check is the ID of the check that reports the finding. Level is usually that check's level.
	Check string `json:"check"`
	Level Level  `json:"level"`
	// Object is the ID of the object to fix, as in "Service shop/db". Others are the objects that the problem affects.
	Object string   `json:"object,omitempty"`
	Field  string   `json:"field,omitempty"`
	Others []string `json:"others,omitempty"`
	Text   string   `json:"text"`
	// File is "" if the finding has no position in the input.
	File string `json:"file,omitempty"`
	Line int    `json:"line,omitempty"`
	// Old is set for a warning or note that the earlier version of a comparison also has.
	Old bool `json:"old,omitempty"`

	// NotChecked is set if the finding is about a change that was not evaluated.
	NotChecked bool `json:"notChecked,omitempty"`
	// Key distinguishes the findings of one check about the same objects. It must stay the same if lines or rules move,
	// and if other objects change.
	Key string `json:"-"`
	// Wording is set instead of Text if findings that differ only in Others are printed as one. It returns the text for
	// the combined list of others.
	Wording func(others string) string `json:"-"`
}

// ID returns a string that identifies the finding across two versions of the input.
func (f Finding) ID() string { return fmt.Sprintf("%s %q %q %q", f.Check, f.Object, f.Others, f.Key) }

// String formats the finding as "FILE:LINE: TEXT [CHECK]". The prefix "FILE:LINE: " is omitted if the position is
// unknown, or if Text already starts with the file name and a colon.
func (f Finding) String() string {
	place := ""
	if f.File != "" && f.Line > 0 && !strings.HasPrefix(f.Text, f.File+":") {
		place = fmt.Sprintf("%s:%d: ", f.File, f.Line)
	}
	return fmt.Sprintf("%s%s [%s]", place, f.Text, f.Check)
}

// These are IDs of checks, for use in Finding.Check. Package checks has the complete list. An ID has a constant here
// only if other packages use it.
const (
	ConnectionFails    = "connection-fails"
	ConnectionLost     = "connection-lost"
	ConnectionBroken   = "connection-broken"
	ConnectionRerouted = "connection-rerouted"
	ConnectionChanged  = "connection-changed"
	ExpectationNotMet  = "expectation-not-met"
	UndeclaredIsOpen   = "undeclared-connection-open"
	InputNotRead       = "input-not-read"
	ChangeNotChecked   = "change-not-checked"
	NothingReached     = "nothing-reached"
	InputInvalid       = "input-incomplete"
	DuplicateKey       = "duplicate-key"
	DuplicateObject    = "duplicate-object"
	NoGoverningService = "statefulset-service-missing"
	UnknownProbePort   = "probe-port-unknown"
	UndeclaredProbe    = "probe-port-undeclared"
	UnusualNodePort    = "node-port-out-of-range"
	MatchesNothing     = "selector-matches-nothing"
	PortClosed         = "port-open-to-nobody"
	InvalidSettings    = "settings-invalid"
	UnusedSettings     = "settings-unused"
	NotEnforced        = "policies-not-enforced"
	EnforcementAssumed = "enforcement-assumed"
	EarlierIsEmpty     = "earlier-input-missing"
	BundleIncomplete   = "bundle-incomplete"
	UsedIsUnknown      = "used-connection-unknown"
	RecordingGap       = "recording-incomplete"
	RecordingIsLate    = "recording-started-late"
	RolloutLoses       = "rollout-loses-connections"
	RolloutEmpties     = "rollout-loses-endpoints"
	RolloutStuck       = "rollout-stuck"
	RolloutNotTested   = "rollout-not-tested"
	ShortStop          = "container-stops-early"
	BalancerUnused     = "balancer-unused"
)
