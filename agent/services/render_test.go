package services_test

import (
	"testing"

	"towtank/agent/concern"
	"towtank/agent/rendertest"
	"towtank/agent/services"
)

// TestRender compares the objects that this concern renders for a small node with a golden file.
func TestRender(t *testing.T) {
	n := rendertest.New(t, func(env *concern.Env) []*concern.Concern {
		return []*concern.Concern{services.New(env).Concern}
	})
	rendertest.Check(t, "node.txt", n.Text())
}
