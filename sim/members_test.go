package sim

import (
	"fmt"
	"testing"

	"towtank/agent/boundary"
)

// Each event lists all members. With one for each pair of nodes, a large cluster would cost the cube of its size.
func TestLargeClusterBatchesMemberEvents(t *testing.T) {
	const nodes, most = maxSmallClusterNodes + 8, 8
	w, err := New(optionsWith())
	if err != nil {
		t.Fatal(err)
	}
	heard := map[*Node]int{}
	w.BeforeTold = func(n *Node, ev any) {
		if _, ok := ev.(boundary.MembersEvent); ok {
			heard[n]++
		}
	}
	for i := range nodes {
		if _, err := w.AddNode(fmt.Sprintf("n%d", i+1)); err != nil {
			t.Fatal(err)
		}
	}
	mustSettle(t, w)
	for _, n := range w.Nodes() {
		if told := n.Told(); len(told.Alive) != nodes || len(told.Readiness) > 0 {
			t.Errorf("%s knows %d members, of which %v are not ready", n.Name(), len(told.Alive), told.Readiness)
		}
		if heard[n] > most {
			t.Errorf("%s heard of members %d times, want at most %d", n.Name(), heard[n], most)
		}
	}
}
