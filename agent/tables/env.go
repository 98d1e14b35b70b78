package tables

import (
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/internal/state"
	"towtank/datapath"
)

// Kinds of facts in SyncedEvents: everything that existed at the start was reported.
const (
	FactPorts     = state.Ports
	FactLinks     = state.Links
	FactAddresses = state.Addresses
)

// Env is what the loop lends to the concerns: the tables, the Store and the seams.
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

	// Dirty is called for a unit when something has changed that it read.
	Dirty func(unit string)
	// Tell hands an event of one concern to all, at once. It is not to be called from Handle or Render.
	//
	// Deprecated: concerns meet in the tables.
	Tell func(ev any)
	// Wake has the loop take a turn: a concern changed something that the loop looks at.
	Wake func()
	// IsClean reports whether a unit is not waiting to be rendered.
	IsClean func(unit string) bool
	// Retry has a refused unit tried again now.
	Retry func(unit string)
	// Restored reports whether what was on the node at the start has been read.
	Restored func() bool
	// Decision, if set, is told of each decision by a short stable name, for coverage.
	Decision func(name string)
}

// Decide reports a decision.
func (e *Env) Decide(name string) {
	if e.Decision != nil {
		e.Decision(name)
	}
}

// Rendering is what a unit comes to.
type Rendering struct {
	Objects    []datapath.Object
	Precedence datapath.Precedence
	// Events are what is to be said as long as things are so. Each is written once, however many units say it.
	Events []boundary.Event
	// Err is what could not be rendered: a fault of the renderer or of its input.
	Err error
}

// Concern is one part of the agent's logic: it turns the tables into objects. It is never called concurrently.
type Concern interface {
	// Kinds returns the unit kinds that the concern renders: the part of the name before the first /.
	Kinds() []string
	// Restore reads what is on the node at the start, before the first event.
	Restore(dump []datapath.Object)
	// Handle takes an event that is in the tables already; old is the previous version of an object.
	Handle(ev any, old runtime.Object)
	// Ready reports whether the sources of a kind were heard: before that its units are not rendered
	// and nothing of the kind is deleted.
	Ready(kind string) bool
	// Render returns what a unit wants: a function of the tables, which it does not change. No objects: the unit is to
	// go.
	Render(unit string) Rendering
	// Realised is called when everything that the unit wants is there, or all of it is gone.
	Realised(unit string)
	// Refused is called when an object of the unit was refused; the unit is retried with back-off
	// unless the concern takes it out.
	Refused(unit string, err error)
}
