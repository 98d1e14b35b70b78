// Package finding has the one type in which every stage of towtank try reports a problem. Package checks describes the
// checks that findings belong to.
package finding

import (
	"fmt"
	"strings"
)

// Level says how grave a finding is.
type Level string

// The levels. An error always fails, a warning fails with --strict, and a note never does.
const (
	Error   Level = "error"
	Warning Level = "warning"
	Note    Level = "note"
)

// Finding is something that a reviewer should see beside a line of the input.
type Finding struct {
	// Check is the ID of a check, and Level is usually that of the check.
	Check string `json:"check"`
	Level Level  `json:"level"`
	// Object is what to change, as in "Service shop/db", and Others are the objects that suffer from it.
	Object string   `json:"object,omitempty"`
	Field  string   `json:"field,omitempty"`
	Others []string `json:"others,omitempty"`
	Text   string   `json:"text"`
	// File is "" if the input has no line for it.
	File string `json:"file,omitempty"`
	Line int    `json:"line,omitempty"`
	// Old is set if the earlier version of a comparison has the same finding.
	Old bool `json:"old,omitempty"`

	// NotChecked is set if the finding is about a change that was not evaluated.
	NotChecked bool `json:"notChecked,omitempty"`
	// Key tells apart the findings that a check has about the same objects. It must stay the same if lines or rules
	// move, and if other objects change.
	Key string `json:"-"`
	// Wording is set instead of Text if findings that differ only in Others are printed as one.
	Wording func(others string) string `json:"-"`
}

// ID is the same for a finding in two versions of the input.
func (f Finding) ID() string { return fmt.Sprintf("%s %q %q %q", f.Check, f.Object, f.Others, f.Key) }

// String returns the place, the text and the check.
func (f Finding) String() string {
	place := ""
	if f.File != "" && f.Line > 0 && !strings.HasPrefix(f.Text, f.File+":") {
		place = fmt.Sprintf("%s:%d: ", f.File, f.Line)
	}
	return fmt.Sprintf("%s%s [%s]", place, f.Text, f.Check)
}

// The IDs of the checks that other packages than checks refer to.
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
)
