package agent

import (
	"maps"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
)

// Status says what the loop is busy with: for probes, for operators, and for whoever waits until it has done
// what it was told.
type Status struct {
	// Ready: Pods can start on the node, and nothing is refused. Else Waiting says what the agent waits for.
	Ready   bool   `json:"ready"`
	Waiting string `json:"waiting,omitempty"`
	// Idle: every source was heard, and nothing is dirty, pending or in flight.
	Idle bool `json:"idle"`
	// Connected to the switch.
	Connected bool `json:"connected"`
	// Restoring: Open vSwitch was restarted, and what it lost is not all there again.
	Restoring bool `json:"restoring"`
	// Unheard are the kinds of units whose sources were not heard yet.
	Unheard []string `json:"unheard,omitempty"`
	// Dirty units are to be rendered; Pending ones have objects that are not on the node as they are wanted;
	// both sorted.
	Dirty   []string `json:"dirty,omitempty"`
	Pending []string `json:"pending,omitempty"`
	// Quarantined units were refused, and wait.
	Quarantined []Quarantined `json:"quarantined,omitempty"`
	// InFlight is what was sent off and not answered.
	InFlight InFlight `json:"inFlight"`
	// Units and Objects count what is wanted.
	Units   int `json:"units"`
	Objects int `json:"objects"`
	// Alive are the nodes taken for alive; this one is missing while it has no gossip key.
	Alive []string `json:"alive"`
	// Readiness is what this node tells the other members, and NotReady has the members that it knows not to be ready.
	Readiness boundary.Readiness            `json:"readiness,omitempty"`
	NotReady  map[string]boundary.Readiness `json:"notReady,omitempty"`
	// Isolated is set while this node reaches no other one, and until it has their claims again.
	Isolated bool `json:"isolated,omitempty"`
	// Encryption is nil if encryption is off and the node has no WireGuard link.
	Encryption *Encryption `json:"encryption,omitempty"`
}

// Quarantined is a unit that was refused.
type Quarantined struct {
	Unit  string    `json:"unit"`
	Error string    `json:"error"`
	Until time.Time `json:"until"`
	// Released: it may be tried again now.
	Released bool `json:"released,omitempty"`
}

// InFlight is what was sent off and not answered.
type InFlight struct {
	Change  bool `json:"change"`  // on the datapath lane
	Links   int  `json:"links"`   // of sandboxes, on the wiring lane
	Reading bool `json:"reading"` // the node is being read
}

// Kinds returns the kinds of units that there can be, sorted.
func (l *Loop) Kinds() []string { return slices.Sorted(maps.Keys(l.queueByKind)) }

// Status answers the query of that name: callers keep nothing of the loop.
func (l *Loop) Status() Status {
	s := Status{
		Ready: l.Ready(), Waiting: l.Unready(), Idle: l.Idle(), Connected: l.connected,
		Restoring: !l.restoringSince.IsZero(), Readiness: l.readiness.reported, NotReady: maps.Clone(l.env.Readiness),
		InFlight: InFlight{Change: l.change != nil, Links: len(l.wiring), Reading: l.dumping || l.auditing != nil},
		Objects:  l.env.Store.Len(), Alive: slices.Clone(l.env.Alive), Encryption: l.encryption(),
		Isolated: l.env.Isolated,
	}
	for _, c := range l.concerns {
		for _, k := range c.Kinds() {
			if !c.Ready(k) || concern.Waits(c, k) != "" {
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
