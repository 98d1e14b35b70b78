package format

import (
	"fmt"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/try/checks"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/lib/lists"
	"towtank/sim/kube"
)

// Notes holds the sections that all results of towtank try share: findings, assumptions, and the parts of the input
// that were left out.
type Notes struct {
	// Unmet are the expectations that are not met.
	Unmet []string `json:"unmet,omitempty"`
	// NotChecked are the changes that were not evaluated.
	NotChecked []string `json:"notChecked,omitempty"`
	Warnings   []string `json:"warnings,omitempty"`
	Remarks    []string `json:"notes,omitempty"`
	Assumed    []string `json:"assumed,omitempty"`
	LeftOut    []string `json:"leftOut,omitempty"`
	// Findings holds the findings of all checks, with their locations in the input.
	Findings []finding.Finding `json:"checks,omitempty"`
}

// NewNotes returns the sections of the output that list the given findings. The text of each finding goes into one of
// the fields Unmet, NotChecked, Warnings and Remarks. A finding that the output shows elsewhere, such as a lost
// connection, is kept only in the field Findings.
func NewNotes(findings []finding.Finding) Notes {
	n := Notes{Findings: findings}
	for _, f := range findings {
		switch {
		case f.Check == finding.ExpectationNotMet:
			n.Unmet = append(n.Unmet, fmt.Sprintf("%s:%d: %s", f.File, f.Line, f.Text))
		case f.NotChecked:
			n.NotChecked = append(n.NotChecked, f.String())
		case checks.IsListed(f) && f.Level == finding.Note:
			n.Remarks = append(n.Remarks, f.String())
		case checks.IsListed(f):
			n.Warnings = append(n.Warnings, f.String())
		}
	}
	return n
}

// NotesOf returns the sections of the output that list the given findings, as NewNotes does. It fills two more sections
// from the connection results f: Assumed lists what the test has assumed about the cluster, and LeftOut lists the parts
// of the manifests that were not tested.
func NotesOf(f *facts.Facts, findings []finding.Finding) Notes {
	n := NewNotes(findings)
	if f.Plan != nil {
		n.LeftOut, n.Assumed = slices.Clone(f.Plan.Omitted), slices.Clone(f.Plan.Assumptions)
	}
	n.Assumed = append(n.Assumed, f.Assumptions...)
	others := map[string]bool{}
	for _, o := range slices.Concat(f.List(kube.KindPod), f.List(kube.KindService)) {
		if namespace := o.(metav1.Object).GetNamespace(); !f.TestsNamespace(namespace) {
			others[namespace] = true
		}
	}
	if len(others) > 0 {
		untested := lists.Summarize(lists.SortedKeys(others))
		n.LeftOut = append(n.LeftOut, "the Pods and Services of "+untested+" (not tested)")
	}
	return n
}

// Write writes the sections that are not empty to out. realNodes is the text of an extra section, which describes how
// the real nodes of a support bundle differ from their expected state. It may be nil.
func (n Notes) Write(out *Text, realNodes []string) {
	out.Section("Expectations that are not met", n.Unmet)
	out.Section("Real nodes", realNodes)
	out.Section("Not checked", n.NotChecked)
	out.Section("Warnings", n.Warnings)
	out.Section("Notes", n.Remarks)
	out.Section("Assumed", n.Assumed)
	out.Section("Left out", n.LeftOut)
}

// Conclusion returns the sentence that starts the summary of a run, with a trailing space. The parameter "ok" is true
// if the run passes, and hasExpectations is true if an expectations file was checked. The result is the first of these
// that applies:
//
//   - Why the run fails, if the list of connections does not show that.
//   - A warning that no target is known to be reached.
//   - "All expectations are met. ", if hasExpectations is true.
//   - The empty string.
func (n Notes) Conclusion(ok, hasExpectations bool) string {
	switch {
	case slices.ContainsFunc(n.Findings, func(f finding.Finding) bool { return f.Check == finding.InputInvalid }):
		return "The result is incomplete, because a part of the input cannot be rendered. "
	case len(n.Unmet) > 0:
		return "Some expectations are not met. "
	case !ok && (checks.Options{}).Passes(n.Findings):
		var ids []string
		for _, f := range n.Findings {
			if f.Level == finding.Warning && !f.Old {
				ids = lists.Union(ids, f.Check)
			}
		}
		return "The check fails because --strict accepts no warning: " + lists.Summarize(ids) + ". "
	case hasExpectations && !ok:
		return "The check fails, but not because of an expectation. "
	case n.confirmsNothing():
		return "No target is known to be reached. "
	case hasExpectations:
		return "All expectations are met. "
	}
	return ""
}

func (n Notes) confirmsNothing() bool {
	return slices.ContainsFunc(n.Findings, func(f finding.Finding) bool {
		return f.Check == finding.NothingReached && f.Level == finding.Warning
	})
}
