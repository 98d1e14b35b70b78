package concern

import (
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/state"
	"towtank/datapath"
)

// Env gives the concerns, the parts of the agent that each handle one feature, access to the agent's shared state. It
// also has the interfaces to the switch, the host and the API server.
type Env struct {
	*state.State
	Store   *datapath.Store
	Clock   boundary.Clock
	Cluster boundary.Cluster
	IPAM    boundary.IPAM
	Members boundary.Members
	Switch  datapath.Switch
	Host    datapath.Host
	Log     klog.Logger

	// Dirty queues unit for rendering. It is called when a row that the unit read has changed.
	Dirty func(unit string)
	// Wake schedules a turn of the loop. A concern calls it after changing state that the loop checks.
	Wake func()
	// IsClean reports whether unit is not waiting to be rendered.
	IsClean func(unit string) bool
	// Retry retries a quarantined unit now, without waiting for its backoff.
	Retry func(unit string)
	// Restored reports whether the first dump of the node has been loaded.
	Restored func() bool
	// Decision, if set, is called with a short, stable name for each decision. Tests use it for coverage.
	Decision func(name string)
}

// Decide reports to the test coverage hook e.Decision that the agent has taken the named decision. It does nothing if
// the hook is not set.
func (e *Env) Decide(name string) {
	if e.Decision != nil {
		e.Decision(name)
	}
}
