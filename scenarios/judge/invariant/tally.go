package invariant

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
)

// Tally maps the name of each rule to its counts.
type Tally map[string]*Count

// Count holds the number of observations of one rule, by outcome.
type Count struct {
	Passed int `json:"passed"`
	Failed int `json:"failed,omitempty"`
	// Exempt is keyed by the name of the exemption, and Unjudged by the Reason.
	Exempt   Counts `json:"exempt,omitempty"`
	Unjudged Counts `json:"unjudged,omitempty"`
	// PassedBecause counts, by Reason, the observations of which the rule demands nothing. They are not in Passed.
	PassedBecause Counts `json:"passedBecause,omitempty"`
}

// Counts records how often each exemption was applied, or how often checks were skipped for each Reason. The key is the
// name of the exemption or the Reason.
type Counts map[string]int

func (c *Counts) add(name string, n int) {
	if *c == nil {
		*c = Counts{}
	}
	(*c)[name] += n
}

func (c *Counts) addAll(other Counts) {
	for _, name := range slices.Sorted(maps.Keys(other)) {
		c.add(name, other[name])
	}
}

func (c Counts) sum() (n int) {
	for _, each := range c {
		n += each
	}
	return n
}

// String lists the names with their counts, the largest count first.
func (c Counts) String() string {
	names := slices.Sorted(maps.Keys(c))
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(c[b], c[a]) })
	for i, name := range names {
		names[i] = fmt.Sprintf("%s %d", name, c[name])
	}
	return strings.Join(names, ", ")
}

// Judged returns the number of observations that have passed, failed or been exempted.
func (c *Count) Judged() int { return c.Passed + c.Failed + c.Exempt.sum() }

// observedOnSettledNodes returns the number of all observations, except those that were skipped because a node had a
// fault or unfinished work.
func (c *Count) observedOnSettledNodes() int {
	return c.Judged() + c.Unjudged.sum() - c.Unjudged[string(Unsettled)]
}

func (c *Count) add(other *Count) {
	c.Passed += other.Passed
	c.Failed += other.Failed
	c.Exempt.addAll(other.Exempt)
	c.Unjudged.addAll(other.Unjudged)
	c.PassedBecause.addAll(other.PassedBecause)
}

func (t Tally) countFor(rule string) *Count {
	c := t[rule]
	if c == nil {
		c = &Count{}
		t[rule] = c
	}
	return c
}

// Add adds the counts of another tally.
func (t Tally) Add(other Tally) {
	for _, rule := range slices.Sorted(maps.Keys(other)) {
		if other[rule] != nil {
			t.countFor(rule).add(other[rule])
		}
	}
}

// Total returns the sum of the counts of all rules.
func (t Tally) Total() *Count {
	all := &Count{}
	for _, rule := range slices.Sorted(maps.Keys(t)) {
		all.add(t[rule])
	}
	return all
}

// WriteTotals prints the shares of the outcomes over all rules in one line, and the number of exemptions that were
// needed in another.
func WriteTotals(w io.Writer, t Tally) {
	c := t.Total()
	all := c.Judged() + c.Unjudged.sum()
	share := func(n int) float64 { return 100 * float64(n) / float64(max(all, 1)) }
	fmt.Fprintf(w, "Invariants: %d observations; %.2f%% passed, %.2f%% exempt, %.2f%% not judged, %d failed\n",
		all, share(c.Passed), share(c.Exempt.sum()), share(c.Unjudged.sum()), c.Failed)
	fmt.Fprintf(w, "  %d of %d exemptions were needed; --tally prints each rule and exemption\n",
		len(c.Exempt), len(Exemptions()))
}

// Write prints a table with one row of counts for each rule. It then prints the passes with a reason, which the table
// leaves out, and how often each exemption was needed.
func (t Tally) Write(w io.Writer) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "RULE\tOBSERVED\tPASSED\tEXEMPT\tFAILED\tNOT JUDGED")
	for _, r := range Rules() {
		c := cmp.Or(t[r.Name], &Count{})
		all := c.Judged() + c.Unjudged.sum()
		share := func(n int) string {
			if n == 0 {
				return "0"
			}
			return fmt.Sprintf("%.2f%%", 100*float64(n)/float64(all))
		}
		unjudged := share(c.Unjudged.sum())
		if len(c.Unjudged) > 0 {
			unjudged += " (" + c.Unjudged.String() + ")"
		}
		fmt.Fprintf(table, "%2d %s\t%d\t%s\t%s\t%d\t%s\n",
			r.Number, r.Name, all, share(c.Passed), share(c.Exempt.sum()), c.Failed, unjudged)
	}
	_ = table.Flush() // write errors are ignored, as for the other lines
	for _, r := range Rules() {
		if c := t[r.Name]; c != nil && len(c.PassedBecause) > 0 {
			fmt.Fprintf(w, "Reasons to pass %s: %s\n", r.Name, c.PassedBecause)
		}
	}
	if exempt := t.Total().Exempt; len(exempt) > 0 {
		fmt.Fprintln(w, "Exemptions:", exempt)
	}
}

// The minimum coverage that each rule must reach in a long fuzzing campaign. Shortfalls reports the rules that miss it.
const (
	// seedsPerObservation sets the minimum rate: a rule must strictly judge one observation per this many seeds.
	seedsPerObservation = 20
	// minStrictPercent is the share of a rule's observations on settled nodes that must pass or fail without an
	// exemption.
	minStrictPercent = 50
)

// Shortfalls describes the gaps in the coverage of a fuzzing campaign that has run the given number of seeds. It
// returns a message for each rule that has judged too few observations. It also returns a message for each exemption
// that no seed has needed, unless the exemption's NotGenerated field is set.
func (t Tally) Shortfalls(seeds int) (out []string) {
	for _, r := range Rules() {
		c := cmp.Or(t[r.Name], &Count{})
		switch strict := c.Passed + c.Failed; {
		case strict == 0 || strict < seeds/seedsPerObservation:
			out = append(out, fmt.Sprintf("the rule %s has judged only %d observations in %d "+
				"seeds", r.Name, strict, seeds))
		case 100*strict < minStrictPercent*c.observedOnSettledNodes():
			out = append(out, fmt.Sprintf("the rule %s has strictly judged only %d of %d observations on settled nodes",
				r.Name, strict, c.observedOnSettledNodes()))
		}
	}
	needed := t.Total().Exempt
	for _, e := range Exemptions() {
		if needed[e.Name] == 0 && e.NotGenerated == "" {
			out = append(out, fmt.Sprintf("no seed has needed the exemption %s: delete it, or extend the "+
				"generator", e.Name))
		}
	}
	return out
}
