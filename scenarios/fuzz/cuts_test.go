package fuzz

import (
	"fmt"
	"strings"
	"testing"

	"towtank/scenarios/fuzz/stepdeps"
	"towtank/scenarios/lang"
)

func stepsToCut(t *testing.T) []stepdeps.Step {
	t.Helper()
	f, err := lang.Parse("cuts.scenario", []byte(`nodes n1
namespace shop
pod shop/a node=n1
pod default/idle node=n1
settle
pod-delete shop/a
agent n1 kill
agent n1 start
pod shop/a node=n1 app=new
probe default/idle -> shop/a
settle
probe node/n1 -> shop/a
`))
	if err != nil {
		t.Fatal(err)
	}
	return stepdeps.Read(f)
}

// A tail has the objects that it needs in their last form, and none of the earlier faults and connections.
func TestTails(t *testing.T) {
	steps := stepsToCut(t)
	for allObjects, want := range map[bool]string{
		false: "nodes n1; namespace shop; pod shop/a node=n1 app=new; settle; probe node/n1 -> shop/a",
		true: "nodes n1; namespace shop; pod default/idle node=n1; pod shop/a node=n1 app=new; settle; " +
			"probe node/n1 -> shop/a",
	} {
		var got []string
		for _, line := range tailOf(steps, len(steps)-1, allObjects) {
			got = append(got, line.Step.String())
		}
		if strings.Join(got, "; ") != want {
			t.Errorf("with all objects: %t\n got %q\nwant %s", allObjects, got, want)
		}
	}
}

func TestGroupings(t *testing.T) {
	steps := stepsToCut(t)
	for want, g := range map[string]grouping{
		"[[1 2 3 4] [5 6 7 8 9 10]]": byRound,
		"[[3 9]]":                    byObject,
		"[[5] [6 7] [9]]":            byCommand,
	} {
		if got := fmt.Sprint(g(steps)); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
