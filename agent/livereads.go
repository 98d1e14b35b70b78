package agent

import (
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/state"
)

// liveReadCluster wraps a boundary.Cluster. When Get succeeds, the wrapper passes the object to the loop as a
// state.ReadEvent before the caller of Get receives it. The loop stores a Namespace or a local Pod from such an event
// in the agent's tables, so the caller does not have to.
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
