package tables

import (
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/state"
	"towtank/datapath"
)

// Values of boundary.SyncedEvent.Kind that signal that all of the node's initial ports, links or addresses have been
// reported.
const (
	FactPorts     = state.Ports
	FactLinks     = state.Links
	FactAddresses = state.Addresses
)

// Env gives the concerns, the parts of the agent that each handle one feature, access to the agent's shared state. It
// also has the interfaces to the switch, the host and the API server.
type Env struct {
	*Tables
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
	// Tell synchronously delivers an event from one concern to all concerns. It must not be called from Handle or
	// Render.
	//
	// Deprecated: concerns share state through the tables.
	Tell func(ev any)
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

// Rendering is the desired state that the agent has computed for one unit, such as a Pod sandbox or a Service port. It
// has the flows, routes and other objects that the unit wants on the node, and the unit's Kubernetes Events.
type Rendering struct {
	Objects    []datapath.Object
	Precedence datapath.Precedence
	// Events are the Kubernetes Events that describe the unit's current state. Each is written once, however many units
	// render it.
	Events []boundary.Event
	// Err reports objects that could not be rendered, because of invalid input or a bug in the renderer.
	Err error
}

// Concern is the part of the agent that handles one feature, such as Services or Egress. It divides the feature into
// units, such as one Service port. It renders each unit, which means that it computes the unit's flows, routes and
// other objects from the Tables. Its methods are never called concurrently.
type Concern interface {
	// Kinds returns the kinds of units that the concern renders. A unit's kind is its name up to the first slash.
	Kinds() []string
	// Restore recovers the concern's state from the first dump of the node. It is called once, before any unit is
	// rendered.
	Restore(dump []datapath.Object)
	// Handle is called for each event, after the tables have been updated. For an ObjectEvent, old is the previous
	// version of the object.
	Handle(ev any, old runtime.Object)
	// Ready reports whether the sources that kind needs have synced. Until then, units of that kind are not rendered,
	// and their objects are not deleted.
	Ready(kind string) bool
	// Render returns the desired objects of unit. It must be a pure function of the tables. A Rendering without objects
	// removes the unit.
	Render(unit string) Rendering
	// Realised is called when all objects of unit are on the node, or when all objects of a removed unit are gone.
	Realised(unit string)
	// Refused is called when the node has rejected an object of unit. The loop retries the unit with a backoff, unless
	// the concern removes it.
	Refused(unit string, err error)
}
