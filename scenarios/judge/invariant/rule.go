// Package invariant is the framework for the rules that every scenario is checked against. Each observation, such as a
// connection or a frame, is first checked strictly against a Rule. If it fails, a named Exemption may accept the
// failure, but only if the exemption's cause is present. A Judge counts the outcomes, including the observations that
// could not be judged. Start with Verdict.
//
//	backend ─▶ history ─▶ expectation (reference, netpol) ─┐
//	   └─────▶ observation ────────────────────────────────┴─▶ rule ─▶ Verdict ─▶ exemption? ─▶ tally
//
// Each family of rules is a package below this one. scenarios/judge/README.md lists the rules and exemptions. All of
// these packages use the following terms:
//   - To judge an observation is to compare it with a rule, and to return a Verdict.
//   - The reference model computes the expected results from Kubernetes objects, without the agent's code. It consists
//     of the packages scenarios/judge/reference and sim/netpol.
//   - The view of a node is the set of Kubernetes objects that its agent has received so far.
//   - A fault is a failure that the scenario has injected, such as a stopped agent or a delayed watch.
//   - A node is settled if it has no fault, reaches the API server, and has no unfinished work. The cluster has settled
//     when the scenario's command settle has returned, which does not end any fault.
//   - A probe is a connection that the scenario sends. A trial is a test connection that a rule sends.
//   - The journey of a connection is the simulator's record of its frames, and of where its last packet ended.
//   - An external host is a machine outside the cluster.
//   - A pool address is an Egress IP or a load-balancer IP from an ExternalIPPool. Its holder is the node that has it
//     configured.
//   - A card is a network device of a node. The uplink is the card by which the node reaches other nodes, and its
//     transport address is the node's address there. A second card is any other card.
//   - The deadline is the time within which the healthy nodes must work around a fault that does not end.
package invariant

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/lib/spelling"
)

// Rule is one guarantee of the network plugin that every scenario is checked against.
type Rule struct {
	// Number is the number of the invariant, which failures show. Several rules may share a number.
	Number int
	Name   string
	// Says states the guarantee, as a sentence for scenarios/judge/README.md.
	Says string
}

// Kind is the category of an Exemption: an injected fault, a known limit of the plugin, or a gap in what the checks can
// decide.
type Kind string

// The kinds of exemptions. An exemption of the kind Limit or Gap marks a shortcoming that should be fixed eventually.
const (
	Fault Kind = "fault" // the scenario has injected a fault on the path of this packet
	Limit Kind = "limit" // a documented shortcoming of the plugin
	Gap   Kind = "gap"   // something that the reference model or the backend cannot decide
)

// Exemption is a known cause for which a violation of a rule is accepted instead of reported.
type Exemption struct {
	Name string
	Kind Kind
	// Accepts describes the cause, as a sentence for scenarios/judge/README.md.
	Accepts string
	// Doc is the page below docs/, with its anchor, that documents a Limit.
	Doc string
	// Scenario is a file below scenarios/ that fails without the exemption. It runs on Backend, or in the simulator if
	// Backend is empty.
	Scenario, Backend string
	// Mutant is the number of a planted bug in scenarios/museum with similar symptoms. Generated scenarios must still
	// catch that bug, which shows that the exemption is not too broad.
	Mutant int
	// NotGenerated explains why generated scenarios may never need the exemption. If it is empty, make soak requires
	// that at least one of them does.
	NotGenerated string

	rules []*Rule
}

// Rules returns the rules whose failures the exemption may accept.
func (e *Exemption) Rules() []*Rule { return sortedRules(e.rules) }

// rules and exemptions hold everything that NewRule and NewExemption have registered. They are written only while
// packages are initialised.
var (
	rules      []*Rule
	exemptions []*Exemption
)

// NewRule creates a Rule and adds it to the list that Rules returns. number is the invariant number that the rule's
// failures show, and guarantee states the rule as a sentence. NewRule must be called only during package
// initialisation.
func NewRule(number int, name, guarantee string) *Rule {
	r := &Rule{number, name, guarantee}
	rules = append(rules, r)
	return r
}

// NewExemption adds a copy of e to the list that Exemptions returns, and returns that copy. It must be called only
// during package initialisation.
func NewExemption(e Exemption) *Exemption {
	exemptions = append(exemptions, &e)
	return &e
}

// Rules returns all registered rules, sorted by number and then by name.
func Rules() []*Rule { return sortedRules(rules) }

func sortedRules(list []*Rule) []*Rule {
	return slices.SortedFunc(slices.Values(list), func(a, b *Rule) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Name, b.Name))
	})
}

// Exemptions returns all registered exemptions, sorted by kind and then by name.
func Exemptions() []*Exemption {
	return slices.SortedFunc(slices.Values(exemptions), func(a, b *Exemption) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
	})
}

// CheckExemptions returns an error if a name in the comma-separated list is not the name of a registered exemption.
func CheckExemptions(list string) error {
	var known []string
	for _, e := range exemptions {
		known = append(known, e.Name)
	}
	slices.Sort(known)
	for _, name := range SplitNames(list) {
		if !slices.Contains(known, name) {
			return fmt.Errorf("found %q%s; known: %s", name, spelling.Hint(name, known), strings.Join(known, ", "))
		}
	}
	return nil
}

// SplitNames splits a comma-separated list, and drops empty entries.
func SplitNames(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

// Excuse pairs an Exemption with a predicate that reports whether the exemption applies to a failure. O is the type of
// the observation that the predicate examines, such as a connection or a frame.
type Excuse[O any] struct {
	exemption *Exemption
	applies   func(O) bool
}

// When returns an Excuse that accepts a failure under the exemption e if hasCause returns true for the observation.
func When[O any](e *Exemption, hasCause func(O) bool) Excuse[O] { return Excuse[O]{e, hasCause} }

// Check is a rule together with the exemptions that can make a violation of the rule acceptable. O is the type of the
// observations that are checked, such as connections or frames.
type Check[O any] struct {
	Rule    *Rule
	excuses []Excuse[O]
}

// Allow returns a Check that enforces the rule r, but accepts a violation if one of the given excuses applies. The
// Check tries the excuses in order. Allow also records r in the Exemption of each excuse, so that Exemption.Rules lists
// r.
func Allow[O any](r *Rule, excuses ...Excuse[O]) Check[O] {
	for _, x := range excuses {
		if !slices.Contains(x.exemption.rules, r) {
			x.exemption.rules = append(x.exemption.rules, r)
		}
	}
	return Check[O]{r, excuses}
}

// Decide is like the function Decide, but the Check's exemptions may accept the failure f. Their predicates examine the
// given observation when the Verdict is recorded.
func (c Check[O]) Decide(observation O, f *Failure) Verdict {
	v := Decide(f)
	if f != nil {
		v.findExemption = func(disabled []string) *Exemption { return c.exemptionFor(observation, disabled) }
	}
	return v
}

func (c Check[O]) exemptionFor(observation O, disabled []string) *Exemption {
	for _, x := range c.excuses {
		if !slices.Contains(disabled, x.exemption.Name) && x.applies(observation) {
			return x.exemption
		}
	}
	return nil
}
