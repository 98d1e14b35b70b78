package agent

import (
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/internal/state"
)

// liveReadCluster wraps the Cluster that concerns use. It passes the result of each Get to the loop as an event before
// the concern receives it, so that concerns never write API objects into the tables themselves.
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
