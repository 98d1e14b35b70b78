package main

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/onsi/ginkgo/v2/types"
)

func specReport(name string, state types.SpecState) types.SpecReport {
	return types.SpecReport{
		LeafNodeType: types.NodeTypeIt, ContainerHierarchyTexts: []string{"[sig-network] Services"}, LeafNodeText: name,
		State: state,
	}
}

// TestListKeepsWhatWasNotRun merges a partial run with a regression into the results of a full run. Skipped specs must
// keep their results.
func TestListKeepsWhatWasNotRun(t *testing.T) {
	whole := []types.Report{{SpecReports: types.SpecReports{
		specReport("serves [Conformance]", types.SpecStatePassed), specReport("balances", types.SpecStatePassed),
		specReport("works with IPv6", types.SpecStateSkipped),
	}}}
	list, worse := merge(map[string]specResult{}, whole)
	if len(worse) > 0 {
		t.Errorf("worse than nothing: %v", worse)
	}
	text := formatList(list)
	if !strings.Contains(text, "\nnot-run\tServices works with IPv6\tthe test cluster is IPv4 only\n") {
		t.Errorf("the list is\n%s", text)
	}
	part := []types.Report{{SpecReports: types.SpecReports{
		specReport("serves [Conformance]", types.SpecStateSkipped), specReport("balances", types.SpecStateFailed),
		specReport("works with IPv6", types.SpecStateSkipped),
	}}}
	list, err := parseList(text)
	if err != nil {
		t.Fatal(err)
	}
	list, worse = merge(list, part)
	if want := []string{"Services balances"}; !slices.Equal(worse, want) {
		t.Errorf("worse: %v, want %v", worse, want)
	}
	if s := list["Services serves"]; s.section != conforms {
		t.Errorf("a spec that was not run is %+v now", s)
	}
	for _, want := range []string{
		"| conformance | 1 | 0 |\n| others | 0 | 1 |\n",
		"## Failures\n\n- Services balances:\n",
		"| the test cluster is IPv4 only | 1 |\n",
	} {
		if got := renderPage(list); !strings.Contains(got, want) {
			t.Errorf("the page lacks\n%s\nit is\n%s", want, got)
		}
	}
}

// The page in the repository sums up the list in the repository.
func TestPageMatchesList(t *testing.T) {
	data, err := os.ReadFile("specs.tsv")
	if err != nil {
		t.Fatal(err)
	}
	list, err := parseList(string(data))
	if err != nil {
		t.Fatal(err)
	}
	if formatList(list) != string(data) {
		t.Error("specs.tsv changes when it is read and written")
	}
	got, err := os.ReadFile("../../../docs/reference/conformance.md")
	if err != nil {
		t.Fatal(err)
	}
	if want := renderPage(list); string(got) != want {
		t.Errorf("docs/reference/conformance.md should be\n%s", want)
	}
}

func TestBadLineIsNamed(t *testing.T) {
	if _, err := parseList("passes\tone\npasses two\n"); err == nil || !strings.HasPrefix(err.Error(), "line 2: ") {
		t.Errorf("got %v, want an error about line 2", err)
	}
}

// A spec that runs and fails is reported unless it is in knownFailures, even if the list already records its failure.
func TestOnlyKnownFailuresAreAccepted(t *testing.T) {
	sctp := specReport("serves SCTP", types.SpecStateFailed)
	sctp.Failure.Message = "no endpoints"
	knownFailure := specReport("has kube-proxy urls", types.SpecStateFailed)
	run := []types.Report{{SpecReports: types.SpecReports{sctp, knownFailure}}}
	list := map[string]specResult{}
	for range 2 {
		_, worse := merge(list, run)
		if name := "Services serves SCTP"; !slices.Equal(worse, []string{name}) || list[name].reason != "no endpoints" {
			t.Errorf("worse: %v; the list: %v", worse, list)
		}
	}
	setup := types.SpecReport{LeafNodeType: types.NodeTypeSynchronizedBeforeSuite, State: types.SpecStateFailed}
	if _, worse := merge(list, []types.Report{{SpecReports: types.SpecReports{setup}}}); len(worse) == 0 {
		t.Error("a suite that could not begin is accepted")
	}
}

func TestLogOfPolicyAPIIsRecorded(t *testing.T) {
	list, worse := merge(map[string]specResult{}, readTestLog(`=== RUN   TestConformance
--- FAIL: TestConformance (9.00s)
    --- PASS: TestConformance/One (4.00s)
        --- PASS: TestConformance/One/Should_pass (4.00s)
    --- FAIL: TestConformance/Two (5.00s)
`))
	if got := renderPage(list); !strings.Contains(got, "| ClusterNetworkPolicy | 1 | 1 |\n") {
		t.Errorf("the page is\n%s", got)
	}
	if !slices.Contains(worse, "ClusterNetworkPolicy Two") {
		t.Errorf("worse: %v", worse)
	}
	for _, log := range []string{"panic: test timed out\n", "=== RUN\n--- PASS: TestConformance (1.00s)\n"} {
		if _, worse := merge(list, readTestLog(log)); len(worse) == 0 {
			t.Errorf("accepted: %q", log)
		}
	}
}
