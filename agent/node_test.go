package agent

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"towtank/agent/config"
	"towtank/agent/rendertest"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Everything that a small node has: two Pods, two Services, an Egress, another node. The flows stand as packets meet
// them, table by table, so that a change of the pipeline can be read in the difference.
func TestNode(t *testing.T) {
	rendertest.Check(t, "node.txt", strings.Join(objectsOf(rendertest.New(t, newConcerns)), ""))
}

// What that node has otherwise if its kernel forwards, and answers for a Pod of the other node come to it directly.
func TestNodeWithKernelDatapath(t *testing.T) {
	n := rendertest.New(t, newConcerns)
	n.Features.Datapath = "system"
	n.Cfg.Traffic = config.Hybrid
	usual := objectsOf(rendertest.New(t, newConcerns))
	others := slices.DeleteFunc(objectsOf(n), func(o string) bool { return slices.Contains(usual, o) })
	rendertest.Check(t, "kernel-hybrid.txt", strings.Join(others, ""))
}

// objectsOf returns what a node wants, a line for each object.
func objectsOf(n *rendertest.Node) []string {
	n.Text()
	objs := n.Store.Desired()
	table := func(o datapath.Object) int {
		if f, ok := o.(*openflow.Flow); ok {
			return int(f.Table())
		}
		return -1
	}
	slices.SortStableFunc(objs, func(a, b datapath.Object) int {
		return cmp.Or(cmp.Compare(datapath.Rank(a.Kind()), datapath.Rank(b.Kind())), cmp.Compare(table(a), table(b)))
	})
	lines := make([]string, len(objs))
	for i, o := range objs {
		lines[i] = fmt.Sprintf("%-9s %s\n", o.Kind(), o)
	}
	return lines
}
