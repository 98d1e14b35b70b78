package agent

import (
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/internal/state"
)

// liveReadCluster wraps a boundary.Cluster. When Get succeeds, the wrapper passes the object to the loop as an event
// before the caller receives it. The callers therefore never have to write API objects into the agent's tables
// themselves.
type liveReadCluster struct {
	boundary.Cluster
	loop *Loop
}

func (c liveReadCluster) Get(kind, namespace, name string, done func(runtime.Object, error)) {
	c.Cluster.Get(kind, namespace, name, func(o runtime.Object, err error) {
		if err == nil {
			c.loop.Handle(state.ReadEvent{Object: o})
		}
		done(o, err)
	})
}
