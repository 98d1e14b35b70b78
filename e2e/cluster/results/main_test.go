package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/onsi/ginkgo/v2/types"
)

func ran(name string, state types.SpecState) types.SpecReport {
	return types.SpecReport{
		LeafNodeType: types.NodeTypeIt, ContainerHierarchyTexts: []string{"[sig-network] Services"}, LeafNodeText: name,
		State: state,
	}
}

// TestListKeepsWhatWasNotRun merges a run of a part into the list of a whole one, and then one in which something got
// worse.
func TestListKeepsWhatWasNotRun(t *testing.T) {
	whole := []types.Report{{SpecReports: types.SpecReports{
		ran("serves [Conformance]", types.SpecStatePassed), ran("balances", types.SpecStatePassed),
		ran("works with NetworkPolicy", types.SpecStateSkipped),
	}}}
	list, worse := merge(map[string]spec{}, whole)
	if len(worse) > 0 {
		t.Errorf("worse than nothing: %v", worse)
	}
	text := write(list)
	if !strings.Contains(text, "(1)\n\n- Services works with NetworkPolicy — NetworkPolicies are not enforced\n") {
		t.Errorf("the list is\n%s", text)
	}
	part := []types.Report{{SpecReports: types.SpecReports{
		ran("serves [Conformance]", types.SpecStateSkipped), ran("balances", types.SpecStateFailed),
		ran("works with NetworkPolicy", types.SpecStateSkipped),
	}}}
	list, worse = merge(read(text), part)
	if want := []string{"Services balances"}; !slices.Equal(worse, want) {
		t.Errorf("worse: %v, want %v", worse, want)
	}
	if s := list["Services serves"]; s.section != conforms {
		t.Errorf("a spec that was not run is %+v now", s)
	}
}

// Why a spec would be left out is no excuse when it runs and fails, also not the second time.
func TestOnlyKnownFailuresAreAccepted(t *testing.T) {
	sctp := ran("serves SCTP", types.SpecStateFailed)
	sctp.Failure.Message = "no endpoints"
	run := []types.Report{{SpecReports: types.SpecReports{sctp, ran("has kube-proxy urls", types.SpecStateFailed)}}}
	list := map[string]spec{}
	for range 2 {
		_, worse := merge(list, run)
		if name := "Services serves SCTP"; !slices.Equal(worse, []string{name}) || list[name].why != "no endpoints" {
			t.Errorf("worse: %v; the list: %v", worse, list)
		}
	}
	setup := types.SpecReport{LeafNodeType: types.NodeTypeSynchronizedBeforeSuite, State: types.SpecStateFailed}
	if _, worse := merge(list, []types.Report{{SpecReports: types.SpecReports{setup}}}); len(worse) == 0 {
		t.Error("a suite that could not begin is accepted")
	}
}
