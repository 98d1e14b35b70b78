package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/onsi/ginkgo/v2/types"

	"towtank/scenarios/museum/mutant"
)

// suiteCase pairs a planted bug with the spec of a Ginkgo suite whose own assertions must catch it.
type suiteCase struct {
	suite string
	bug   int
	spec  string // a substring of the spec's title
}

var suiteCases = []suiteCase{
	{"podchurn", 99, "keeps its network when the old sandbox of the same name is deleted"},
	{"podchurn", 904, "Replay: a policy holds"},
	{"podchurn", 110, "after Open vSwitch has restarted"},
	{"podchurn", 3001, "Replay: a policy holds"},
	{"podchurn", 3004, "Replay: a policy holds"},
	{"egress", 3002, "repeats the addresses and ports of a deleted Pod's flow"},
	{"egress", 3005, "while the old one awaits its deletion"},
	{"egress", 3006, "leaves the traffic to Pods, Services, nodes"},
	{"egress", 3009, "for a network wins over an older one"},
	{"services", 3011, "moves off a removed endpoint at once"},
	{"services", 3012, "while that terminates and still serves"},
	{"services", 3013, "serves from a terminating endpoint, and asks"},
	{"services", 3015, "moves a client with session affinity off"},
	{"egress", 32, "moves when its agent dies"},
	{"egress", 3, "Replay: Pods keep their Egress IP"},
	{"egress", 905, "is released with its Egress"},
	{"services", 50, "while its internal policy is Local"},
	{"services", 901, "Replay: a Service loses no connection"},
	{"services", 61, "moves a UDP flow off an endpoint"},
	{"services", 3341, "ignores the rules of a removed kube-proxy"},
	{"services", 3342, "ignores the rules of a removed kube-proxy"},
	{"services", 3343, "is not stopped by a rule against link-local"},
}

// runSuites checks that the Ginkgo suites catch the planted bugs in selectedMutants. It compiles allMutants into the
// suites. For each selected bug that suiteCases lists, it runs the listed spec twice: first without the bug, which must
// pass, and then with the bug. It returns true if at least one spec ran, and an assertion failed in every run with a
// bug.
func (o *options) runSuites(ctx context.Context, allMutants, selectedMutants []*mutant.Mutant) (bool, error) {
	dir, err := os.MkdirTemp("", "towtank-suites-")
	if err != nil {
		return false, err
	}
	defer os.RemoveAll(dir)
	if err := mutant.BuildTests(o.root, allMutants, "./scenarios/suites/...", dir); err != nil {
		return false, err
	}
	var shrinker *search
	if o.out != "" {
		if shrinker, err = newSearch(o); err != nil {
			return false, err
		}
		if err := mutant.Build(o.root, allMutants, "./scenarios/museum", shrinker.program); err != nil {
			return false, err
		}
	}
	fmt.Println("| suite | bug | cause | spec | failed assertion |\n|---|---|---|---|---|")
	tried := 0
	caught := 0
	for _, c := range suiteCases {
		i := slices.IndexFunc(selectedMutants, func(m *mutant.Mutant) bool { return m.Bug == c.bug })
		if i < 0 {
			continue
		}
		control, err := c.run(ctx, dir, 0)
		if err != nil {
			return false, err
		}
		if control.State != types.SpecStatePassed {
			return false, fmt.Errorf("%q does not pass without a bug: %s", control.FullText(), control.Failure.Message)
		}
		report, err := c.run(ctx, dir, c.bug)
		if err != nil {
			return false, err
		}
		tried++
		at := report.Failure.Location
		result := fmt.Sprint(filepath.Base(at.FileName), ":", at.LineNumber)
		if failedByAssertion(report) {
			caught++
		} else {
			result = fmt.Sprintf("**none**: the spec %s %.200q", report.State, report.Failure.Message)
		}
		fmt.Printf("| %s | %d | %s | %s | %s |\n", c.suite, c.bug, selectedMutants[i].Cause, report.FullText(), result)
		if shrinker != nil {
			if err := c.shrink(ctx, shrinker, dir); err != nil {
				return false, fmt.Errorf("bug %d: %w", c.bug, err)
			}
		}
	}
	fmt.Printf("\n%d bugs, %d caught by assertions\n", tried, caught)
	return tried > 0 && caught == tried, nil
}

// tempDir returns the temporary directory of the spec's runs, below dir. A spec that fails saves its scenario there.
func (c suiteCase) tempDir(dir string) string {
	return filepath.Join(dir, fmt.Sprint(c.suite, "-", c.bug))
}

// shrink shrinks and checks the scenario that the spec has saved when it failed; see search.shrink.
func (c suiteCase) shrink(ctx context.Context, s *search, dir string) error {
	saved, _ := filepath.Glob(filepath.Join(c.tempDir(dir), "*", "*.scenario")) // the pattern is valid
	if len(saved) != 1 {
		return fmt.Errorf("the spec has saved %d scenarios, want 1", len(saved))
	}
	return s.shrink(ctx, c.bug, trial{Scenario: saved[0], Replay: true}, "-spec")
}

func failedByAssertion(r types.SpecReport) bool {
	return r.State == types.SpecStateFailed && r.Failure.FailureNodeType == types.NodeTypeIt &&
		slices.ContainsFunc(r.ReportEntries, func(e types.ReportEntry) bool { return e.Name == mutant.Assertion })
}

// run runs the case's Ginkgo spec, and returns the spec's report. dir contains the compiled suites. bugNumber is the
// planted bug to switch on, or 0 for none. The variant of the spec with the label userspace is skipped.
func (c suiteCase) run(ctx context.Context, dir string, bugNumber int) (types.SpecReport, error) {
	file := filepath.Join(dir, fmt.Sprintf("%s-%d-%d.json", c.suite, c.bug, bugNumber))
	test := exec.CommandContext(ctx, filepath.Join(dir, c.suite+".test"),
		"-ginkgo.focus", regexp.QuoteMeta(c.spec), "-ginkgo.label-filter", "!userspace",
		"-ginkgo.seed", "1", "-ginkgo.json-report", file)
	if err := os.MkdirAll(c.tempDir(dir), 0o755); err != nil {
		return types.SpecReport{}, err
	}
	test.Env = append(os.Environ(), fmt.Sprint(mutant.Variable, "=", bugNumber), "TMPDIR="+c.tempDir(dir))
	output, failed := test.CombinedOutput() // the JSON report shows whether the spec failed
	var reports []types.Report
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &reports)
	}
	if err != nil || len(reports) != 1 {
		err = errors.Join(failed, err)
		return types.SpecReport{}, fmt.Errorf("suite %s wrote no report: %w\n%s", c.suite, err, output)
	}
	ran := reports[0].SpecReports.WithLeafNodeType(types.NodeTypeIt).
		WithState(types.SpecStatePassed | types.SpecStateFailureStates)
	if len(ran) != 1 {
		return types.SpecReport{}, fmt.Errorf("suite %s: %d specs match %q, want 1", c.suite, len(ran), c.spec)
	}
	return ran[0], nil
}
