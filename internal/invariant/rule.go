// Package invariant is the frame for the rules that every scenario is checked against. A rule is applied strictly.
// Only after it has failed may a named exemption accept the failure, and only for its cause. A Judge counts both, and
// also what could not be judged.
//
//	backend ─▶ history ─▶ expectation (reference, netpol) ─┐
//	   └─────▶ observation ────────────────────────────────┴─▶ rule ─▶ pass │ fail ─▶ exemption? ─▶ tally
//
// Each family of rules is a package below this one. scenarios/check/README.md lists the rules and exemptions.
package invariant

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/ground/spelling"
)

// Rule is one guarantee of the plugin.
type Rule struct {
	// Number is that of the invariant in a failure. Several rules may have the same.
	Number int
	Name   string
	// Says is the guarantee, as a sentence for the manual.
	Says string
}

// Kind says why an exemption exists.
type Kind string

// The kinds. Limits and Gaps are work that remains to be done.
const (
	Fault Kind = "fault" // the scenario has done something to the path of this packet
	Limit Kind = "limit" // a documented shortcoming of the plugin
	Gap   Kind = "gap"   // something that the reference model or the backend cannot decide
)

// Exemption is a cause for which the failure of a rule is accepted.
type Exemption struct {
	Name string
	Kind Kind
	// Accepts is the cause, as a sentence for the manual.
	Accepts string
	// Doc is the page below docs/ that states a Limit, with its anchor.
	Doc string
	// Scenario is a file below scenarios/ that fails without the exemption, on Backend or else in the simulator.
	Scenario, Backend string
	// Mutant is a bug of the museum that looks similar, and that seeds must still catch.
	Mutant int
	// NotGenerated says why seeds may never need the exemption. If it is empty, make soak requires that they do.
	NotGenerated string

	rules []*Rule
}

// Rules returns the rules whose failures the exemption may accept.
func (e *Exemption) Rules() []*Rule { return sortedRules(e.rules) }

// The rules and exemptions of all packages. They are written only while packages are initialised.
var (
	rules      []*Rule
	exemptions []*Exemption
)

// NewRule registers a rule.
func NewRule(number int, name, guarantee string) *Rule {
	r := &Rule{number, name, guarantee}
	rules = append(rules, r)
	return r
}

// NewExemption registers an exemption.
func NewExemption(e Exemption) *Exemption {
	exemptions = append(exemptions, &e)
	return &e
}

// Rules returns all rules, by number and name.
func Rules() []*Rule { return sortedRules(rules) }

func sortedRules(list []*Rule) []*Rule {
	return slices.SortedFunc(slices.Values(list), func(a, b *Rule) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Name, b.Name))
	})
}

// Exemptions returns all exemptions, by kind and name.
func Exemptions() []*Exemption {
	return slices.SortedFunc(slices.Values(exemptions), func(a, b *Exemption) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
	})
}

// CheckExemptions returns an error unless a list with commas has only names of exemptions.
func CheckExemptions(list string) error {
	var known []string
	for _, e := range exemptions {
		known = append(known, e.Name)
	}
	slices.Sort(known)
	for _, name := range Names(list) {
		if !slices.Contains(known, name) {
			return fmt.Errorf("found %q%s; known: %s", name, spelling.Hint(name, known), strings.Join(known, ", "))
		}
	}
	return nil
}

// Names splits a list with commas.
func Names(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

// Excuse is an exemption with the test for its cause in observations of type O.
type Excuse[O any] struct {
	exemption *Exemption
	applies   func(O) bool
}

// When returns the excuse that an exemption gives if a function finds its cause.
func When[O any](e *Exemption, applies func(O) bool) Excuse[O] { return Excuse[O]{e, applies} }

// Check is a rule with the excuses for its failures.
type Check[O any] struct {
	Rule    *Rule
	excuses []Excuse[O]
}

// Allow returns the check of a rule. Its excuses are tried in order.
func Allow[O any](r *Rule, excuses ...Excuse[O]) Check[O] {
	for _, x := range excuses {
		if !slices.Contains(x.exemption.rules, r) {
			x.exemption.rules = append(x.exemption.rules, r)
		}
	}
	return Check[O]{r, excuses}
}

// Decide counts an observation, which has passed if f is nil. It reports whether the rule has passed strictly.
func (c Check[O]) Decide(j *Judge, observation O, f *Failure) bool {
	if f == nil {
		j.Pass(c.Rule)
		return true
	}
	for _, x := range c.excuses {
		if !slices.Contains(j.Without, x.exemption.Name) && x.applies(observation) {
			j.countExempt(c.Rule, x.exemption)
			return false
		}
	}
	j.Decide(c.Rule, f)
	return false
}
