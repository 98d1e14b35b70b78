package agent

import (
	"maps"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Status is a snapshot of the loop's progress, for probes, for operators, and for tests that wait until the agent is
// idle.
type Status struct {
	// Ready is the result of Loop.Ready. If it is false, Waiting gives the reason.
	Ready   bool   `json:"ready"`
	Waiting string `json:"waiting,omitempty"`
	// Idle is set if all sources have synced, and nothing is dirty, pending or in flight.
	Idle bool `json:"idle"`
	// Connected is set while the agent is connected to the switch.
	Connected bool `json:"connected"`
	// Restoring is set after a restart of Open vSwitch, until the agent has reinstalled everything.
	Restoring bool `json:"restoring"`
	// Unheard lists the kinds of units whose sources have not synced yet.
	Unheard []string `json:"unheard,omitempty"`
	// Dirty lists the units that wait to be rendered. Pending lists the units whose objects are not yet on the node as
	// desired. Both are sorted.
	Dirty   []string `json:"dirty,omitempty"`
	Pending []string `json:"pending,omitempty"`
	// Quarantined lists the units that the node rejected, and that have not been realised since.
	Quarantined []Quarantined `json:"quarantined,omitempty"`
	// InFlight describes the requests to the node that have not completed.
	InFlight InFlight `json:"inFlight"`
	// Units and Objects are the numbers of units and objects in the Store.
	Units   int `json:"units"`
	Objects int `json:"objects"`
	// Alive lists the nodes that count as alive. This node is missing while it has no gossip key.
	Alive []string `json:"alive"`
	// Readiness is the state that this node announces. NotReady has the members that have announced another state than
	// Ready.
	Readiness boundary.Readiness            `json:"readiness,omitempty"`
	NotReady  map[string]boundary.Readiness `json:"notReady,omitempty"`
	// Claims has the gossip's winning claim for each address from a pool, sorted by address. It is nil, and not merely
	// empty, in the status of the controller and of an agent before version 0.8.
	Claims []boundary.Claim `json:"claims,omitzero"`
	// Isolated is set while this node reaches no other node, and afterwards until it has received their claims again.
	Isolated bool `json:"isolated,omitempty"`
	// Encryption is nil if encryption is off and the node has no WireGuard link.
	Encryption *Encryption `json:"encryption,omitempty"`
}

// Quarantined describes a unit, such as a Service port, that is retried with a backoff because the node rejected one of
// its objects. The field Until is the end of the backoff.
type Quarantined struct {
	Unit  string    `json:"unit"`
	Error string    `json:"error"`
	Until time.Time `json:"until"`
	// Released is set if the unit may be retried now.
	Released bool `json:"released,omitempty"`
}

// InFlight describes the agent's writes to and reads from the switch and the host that have not completed.
type InFlight struct {
	Change  bool `json:"change"`  // a Change is running on the datapath lane
	Links   int  `json:"links"`   // the number of sandbox links being created or deleted
	Reading bool `json:"reading"` // a dump or an audit is running
}

// Kinds returns the sorted names of all kinds of units in this agent. A unit is a piece of the agent's work, such as
// one Pod sandbox or one Service port.
func (l *Loop) Kinds() []string { return slices.Sorted(maps.Keys(l.queueByKind)) }

// Status returns a snapshot of the loop's state. It shares no memory with the loop, so the caller may keep it.
func (l *Loop) Status() Status {
	s := Status{
		Ready: l.Ready(), Waiting: l.Unready(), Idle: l.Idle(), Connected: l.connected,
		Restoring: !l.restoringSince.IsZero(), Readiness: l.readiness.reported,
		NotReady: maps.Clone(l.env.Membership.Readiness),
		InFlight: InFlight{Change: l.change != nil, Links: len(l.wiring), Reading: l.dumping || l.auditing != nil},
		Objects:  l.env.Store.Len(), Alive: slices.Clone(l.env.Membership.Alive), Encryption: l.encryption(),
		Isolated: l.env.Membership.Isolated, Claims: append([]boundary.Claim{}, l.env.Membership.Claims...),
	}
	for _, c := range l.concerns {
		for _, k := range c.Kinds() {
			if !c.Ready(k) || c.Waits(k) != "" {
				s.Unheard = append(s.Unheard, k)
			}
		}
	}
	s.Dirty = slices.Sorted(maps.Keys(l.dirty))
	units := l.env.Store.Units()
	s.Units = len(units)
	for _, u := range units {
		if !l.env.Store.Realised(u) {
			s.Pending = append(s.Pending, u)
		}
	}
	for _, u := range slices.Sorted(maps.Keys(l.quarantined)) {
		q := l.quarantined[u]
		s.Quarantined = append(s.Quarantined,
			Quarantined{Unit: u, Error: q.err.Error(), Until: q.until, Released: q.released})
	}
	return s
}
