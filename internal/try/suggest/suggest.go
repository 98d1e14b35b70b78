// Package suggest generates least-privilege NetworkPolicies for the needed connections, and tests them in a simulated
// cluster. Start with Policies.
//
//	replay.FindNeeds ─▶ policies.go, selectors.go ─▶ yaml.go ─▶ Needs.Try, on the input with that YAML
package suggest

import (
	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/internal/try/replay"
	"towtank/scenarios/lang"
)

// Options configures Policies.
type Options struct {
	replay.Sources
	// Namespace, if set, is the only one that gets policies.
	Namespace string
	// AllowGaps accepts a recording that is incomplete.
	AllowGaps bool
}

// Suggestion holds the generated policies, and the result of testing them in the simulation.
type Suggestion struct {
	// YAML is nil if the trial has a Refusal.
	YAML []byte
	// Needs lists the connections that the policies allow. Overlaps lists the only cases in which they allow more.
	Needs    []replay.Need
	Overlaps []Overlap
	*replay.Trial
}

// seed is the random seed of the simulated clusters. It does not affect any verdict.
const seed = 1

// Policies generates network policies for the manifests that the given planner reads. It builds the simulated cluster
// twice: without the policies to find the needed connections, and with the policies to test that these connections
// work.
func Policies(input plan.Planner, o Options) (*Suggestion, error) {
	p, err := input()
	if err != nil {
		return nil, err
	}
	if err := p.CheckTestable(); err != nil {
		return nil, err
	}
	live, err := reach.Build(p, seed)
	if err != nil {
		return nil, err
	}
	needs, err := replay.FindNeeds(live, paths.Options{Plan: p, Namespace: o.Namespace}, o.Sources)
	if err != nil {
		return nil, err
	}
	selectors := newSelectorChooser(needs)
	s := &Suggestion{YAML: format(policiesFor(needs, selectors)), Needs: needs.List}
	s.YAML = append(s.YAML, formatDomains(needs, selectors)...)
	if p, err = input(lang.Manifest{Name: replay.SuggestedFile, Data: s.YAML}); err != nil {
		return nil, err
	}
	if live, err = reach.Build(p, seed); err != nil {
		return nil, err
	}
	if s.Trial, err = needs.Try(live, p, o.AllowGaps); err != nil {
		return nil, err
	}
	overlaps, warnings := selectors.review(needs)
	s.Overlaps = overlaps
	s.Warnings = append(warnings, s.Warnings...)
	for _, overlap := range s.Overlaps {
		s.AlsoAllowed = append(s.AlsoAllowed, overlap.String())
	}
	if s.Refusal != "" {
		s.YAML = nil
	}
	return s, nil
}
