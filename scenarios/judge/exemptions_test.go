package judge_test

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/museum/mutant"
)

const root = "../.."

var update = flag.Bool("update", false, "write the rules and exemptions into scenarios/judge/README.md")

// The scenario of each exemption must fail without it. Otherwise the exemption may be too broad, or obsolete.
func TestEachExemptionIsNeeded(t *testing.T) {
	for _, e := range invariant.Exemptions() {
		if e.Backend != "" {
			continue // e2e/netns runs it
		}
		t.Run(e.Name, func(t *testing.T) {
			t.Parallel()
			name := filepath.Join(root, "scenarios", e.Scenario+".scenario")
			f := parse(t, name)
			if with := fuzz.Do(f, fuzz.RunOptions{Seed: 1}); with.Wrong != nil || len(with.Findings) > 0 {
				t.Fatalf("%s fails with all exemptions: %v %v", name, with.Wrong, with.Findings)
			}
			first := func(*fuzz.Finding) bool { return true }
			without := fuzz.Do(f, fuzz.RunOptions{Seed: 1, Without: e.Name, Until: first})
			failed := func(r *invariant.Rule) bool {
				return without.Tally[r.Name] != nil && without.Tally[r.Name].Failed > 0
			}
			if len(without.Findings) == 0 || !slices.ContainsFunc(e.Rules(), failed) {
				t.Errorf("%s fails none of the exemption's rules without it: %v", name, without.Findings)
			}
		})
	}
}

// Only the finding of a probe may have a Want. The shrinker writes it into the last probe, which would otherwise fail
// for an unrelated reason.
func TestOnlyProbesHaveAWant(t *testing.T) {
	f := parse(t, filepath.Join(root, "scenarios/encryption/new-key-unheard.scenario"))
	run := fuzz.Do(f, fuzz.RunOptions{Seed: 1, Without: "endpoint-unheard"})
	if len(run.Findings) == 0 {
		t.Fatal("the judge's own connections have not failed")
	}
	for _, x := range run.Findings {
		if x.Want != "" {
			t.Errorf("%s: it wants %q of a probe", &x, x.Want)
		}
	}
}

func TestExemptionsAreComplete(t *testing.T) {
	mutants, err := mutant.Load(filepath.Join(root, "scenarios/museum/mutants"))
	if err != nil {
		t.Fatal(err)
	}
	const maxExemptions = 50
	if n := len(invariant.Exemptions()); n > maxExemptions {
		t.Errorf("there are %d exemptions, allowed: %d", n, maxExemptions)
	}
	names := map[string]bool{}
	for _, e := range invariant.Exemptions() {
		if names[e.Name] || len(e.Rules()) == 0 || e.Scenario == "" || e.Accepts == "" {
			t.Errorf("%s: it needs a name of its own, a rule, a scenario and a description", e.Name)
		}
		names[e.Name] = true
		if e.Kind == invariant.Limit && e.Doc == "" {
			t.Errorf("%s: a limit needs a page that states it", e.Name)
		}
		bySeeds := func(m *mutant.Mutant) bool { return m.Bug == e.Mutant && m.BySeeds }
		if e.Backend == "" && !slices.ContainsFunc(mutants, bySeeds) {
			t.Errorf("%s: the museum has no bug %d that seeds must catch", e.Name, e.Mutant)
		}
	}
}

func tables() string {
	var b strings.Builder
	b.WriteString("## Rules\n\n| N | Rule | Guarantee |\n|---|---|---|\n")
	for _, r := range invariant.Rules() {
		fmt.Fprintf(&b, "| %d | `%s` | %s |\n", r.Number, r.Name, r.Says)
	}
	b.WriteString("\n## Exemptions\n\nEach name links to a scenario that fails without the exemption. ")
	b.WriteString("The planted bug looks similar, and seeds must still\n" +
		"catch it, which shows that the exemption is not too wide.\n\n")
	b.WriteString("| Exemption | Kind | Accepted cause | Invariants | Planted bug |\n|---|---|---|---|---|\n")
	for _, e := range invariant.Exemptions() {
		kind := string(e.Kind)
		bug := ""
		if e.Doc != "" {
			kind = fmt.Sprintf("[%s](../../docs/%s)", kind, e.Doc)
		}
		if e.Mutant != 0 {
			bug = fmt.Sprintf("[%d](../museum/mutants/bug-%03[1]d.txtar)", e.Mutant)
		}
		var numbers []string
		for _, r := range e.Rules() {
			numbers = append(numbers, fmt.Sprint(r.Number))
		}
		fmt.Fprintf(&b, "| [`%s`](../%s.scenario) | %s | %s | %s | %s |\n", e.Name, e.Scenario, kind, e.Accepts,
			strings.Join(slices.Compact(numbers), ", "), cmp.Or(bug, "none"))
	}
	return b.String()
}

func TestManualIsCurrent(t *testing.T) {
	const mark = "<!-- The rest of this file is generated: " +
		"go test ./scenarios/judge -run Manual -update -->\n\n"
	name := filepath.Join(root, "scenarios/judge/README.md")
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	head, have, found := strings.Cut(string(data), mark)
	switch want := tables(); {
	case !found:
		t.Fatalf("%s lacks the line %s", name, mark)
	case have == want:
	case *update:
		if err := os.WriteFile(name, []byte(head+mark+want), 0o644); err != nil {
			t.Fatal(err)
		}
	default:
		t.Errorf("%s is not current. Run this test with -update.", name)
	}
}

// These scenarios have probes without an expectation. Only the fuzzer judges such probes, so this test runs them with
// the fuzzer instead of towtank run.
func TestProbesThatTheJudgeAccepts(t *testing.T) {
	for _, name := range []string{"fragment-to-a-load-balancer", "flow-stays-with-a-draining-endpoint"} {
		f := parse(t, filepath.Join(root, "scenarios/judge/testdata", name+".scenario"))
		if run := fuzz.Do(f, fuzz.RunOptions{Seed: 1}); run.Wrong != nil || len(run.Findings) > 0 {
			t.Errorf("%s: found %v %v", name, run.Wrong, run.Findings)
		}
	}
}
