package pods_test

import (
	"testing"

	"towtank/agent/pods"
	"towtank/agent/rendertest"
	"towtank/agent/tables"
)

// TestRender compares the objects that this concern renders for a small node with a golden file.
func TestRender(t *testing.T) {
	n := rendertest.New(t, func(env *tables.Env) []tables.Concern { return []tables.Concern{pods.New(env)} })
	rendertest.Check(t, "node.txt", n.Text())
}
