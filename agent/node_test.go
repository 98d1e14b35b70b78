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

// TestNode compares all objects of a small node (two Pods, two Services, an Egress and a remote node) with a golden
// file. Flows are sorted by table, so that a change to the pipeline gives a readable diff.
func TestNode(t *testing.T) {
	rendertest.Check(t, "node.txt", strings.Join(objectsOf(rendertest.New(t, newConcerns)), ""))
}

// TestNodeWithKernelDatapath checks the objects that differ from TestNode's with the kernel datapath, fastPath and
// hybrid traffic mode, in which replies to a remote Pod can bypass the tunnel.
func TestNodeWithKernelDatapath(t *testing.T) {
	n := rendertest.New(t, newConcerns)
	n.SetFeatures(datapath.Features{Datapath: "system"})
	n.Cfg.TrafficMode = config.Hybrid
	n.Cfg.FastPath = true
	usual := objectsOf(rendertest.New(t, newConcerns))
	others := slices.DeleteFunc(objectsOf(n), func(o string) bool { return slices.Contains(usual, o) })
	rendertest.Check(t, "kernel-hybrid.txt", strings.Join(others, ""))
}

// objectsOf renders n and returns its desired objects, one line each.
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
