package agent

import (
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/internal/state"
)

// liveReadCluster is the Cluster that concerns use. The answer to each read enters the loop as an event before the concern
// sees it, so that no concern writes an API object into the tables.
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
