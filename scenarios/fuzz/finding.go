package fuzz

import (
	"fmt"
	"regexp"
	"strings"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// Finding is a failure that a run has found.
type Finding struct {
	// What names the check that failed: an invariant, an expectation, a settle, a panic, or the model itself.
	What string `json:"what"`
	// About is the failure text with placeholders for names and numbers. It distinguishes failures that have the same
	// What.
	About  string `json:"about"`
	Node   string `json:"node,omitempty"`
	Line   int    `json:"line"`
	Detail string `json:"detail"`
	// Want is, for a probe, the reference model's expectation in the syntax of scenarios.
	Want string `json:"want,omitempty"`

	cause       cause
	isViolation bool // the check that failed is an invariant
	// connection repeats the connection that has violated the invariant, if the shrinker has asked for it.
	connection *lang.Probe
	// Reason is the typed cause of a failed step.
	failure.Reason `json:"-"`
}

// Same reports whether f and o are the same failure apart from names and numbers, that is, whether their keys are
// equal.
func (f *Finding) Same(o *Finding) bool { return f.Key() == o.Key() }

// Key returns a string that is equal for failures of the same kind. It joins the name of the failed check (What) and
// the failure text without names and numbers (About).
func (f *Finding) Key() string { return f.What + ": " + f.About }

// String returns a one-line summary of the finding.
func (f *Finding) String() string {
	first, _, more := strings.Cut(f.Detail, "\n")
	if more {
		first += " …"
	}
	if f.Node != "" {
		return fmt.Sprintf("%s on %s: %s", f.What, f.Node, first)
	}
	return f.What + ": " + first
}

// stepFinding converts a failed step to a Finding.
func stepFinding(s runner.Step) Finding {
	word, _, _ := strings.Cut(s.Text, " ")
	f := Finding{What: "expectation of " + word, About: normalizeDetail(s.Detail), Line: s.Line,
		Detail: strings.TrimSpace(s.Detail)}
	switch {
	case s.ModelFailed:
		f.What = "model"
	case word == "settle" || word == "advance":
		f.What = word
	default:
		f.Reason = s.Reason
		f.cause = causeOf(s)
		if got := s.Got.String(); got != "" {
			f.Detail += "\ngot " + got
		}
	}
	return f
}

// maxAboutBytes is the length at which normalizeDetail truncates its result.
const maxAboutBytes = 160

var (
	quotedPattern     = regexp.MustCompile(`"[^"]*"`)
	hexPattern        = regexp.MustCompile(`\b0x[0-9a-f]+(/0x[0-9a-f]+)?\b`)
	macPattern        = regexp.MustCompile(`\b[0-9a-f]{2}(:[0-9a-f]{2}){5}\b`)
	ipv6Pattern       = regexp.MustCompile(`\[?\b[0-9a-f]{1,4}:[0-9a-f:]*:[0-9a-f]*\b\]?(/\d+)?(:\d+)?|::\b`)
	ipv4Pattern       = regexp.MustCompile(`\b\d+\.\d+\.\d+\.\d+(/\d+)?(:\d+)?\b`)
	objectKeyPattern  = regexp.MustCompile(`\b(default|shop|canary)/[a-z0-9-]+`)
	namePattern       = regexp.MustCompile(`\b(n|e|s|p|c|cni|cnp|pool-|kubelet-|vext|ext|node/n)[a-z]?\d*\b`)
	objectKindPattern = regexp.MustCompile(
		`\b(flow|group|meter|port|link|address|route|rule|neighbour|iptables|ipset|ipset-entry|sysctl|health) `)
	numberPattern = regexp.MustCompile(`\d+`)
)

// normalizeDetail reduces a failure text to a short form that is equal for failures of the same kind. It keeps the
// first line, or only the reason that follows ", though " in that line. It replaces names, addresses and numbers with
// placeholders. If later lines list datapath objects, it appends the kind of the first object.
func normalizeDetail(detail string) string {
	lines := strings.Split(strings.TrimSpace(detail), "\n")
	text := lines[0]
	// Keep only the reason. The connection and the rule in the text change whenever shrinking removes a step.
	if _, reason, ok := strings.Cut(text, ", though "); ok {
		text, _, _ = strings.Cut(reason, ":")
	}
	for _, l := range lines[1:] {
		if m := objectKindPattern.FindString(l); m != "" {
			text += " [" + strings.TrimSpace(m) + "]"
			break
		}
	}
	for _, c := range []struct {
		re *regexp.Regexp
		by string
	}{
		{quotedPattern, "Q"}, {macPattern, "M"}, {ipv6Pattern, "A"}, {ipv4Pattern, "A"},
		{hexPattern, "X"}, {objectKeyPattern, "K"}, {namePattern, "N"}, {numberPattern, "#"},
	} {
		text = c.re.ReplaceAllString(text, c.by)
	}
	if len(text) > maxAboutBytes {
		text = text[:maxAboutBytes]
	}
	return strings.TrimSpace(text)
}
