package datapath

import (
	"errors"
	"fmt"
)

// Stage is one step in applying a Change, the set of operations that bring the node to the desired state. Stages run in
// order. An object is created before the objects that depend on it, and removed after them. So the node is safe if the
// agent stops after any stage.
type Stage int

// The stages of writing to a node, in the order in which they run. Only StageBundle is atomic.
const (
	StageHostAdd     Stage = 1 + iota // creates or updates host objects
	StagePortAdd                      // creates or updates OVSDB ports
	StageMeterAdd                     // creates or updates meters (they cannot be bundled)
	StageBundle                       // writes groups and flows in one atomic OpenFlow bundle
	StageMeterDelete                  // removes meters
	StagePortDelete                   // removes OVSDB ports
	StageHostDelete                   // removes host objects
	StageEffects                      // runs effects, such as conntrack flushes
)

var stageNames = map[Stage]string{
	StageHostAdd: "host-add", StagePortAdd: "port-add", StageMeterAdd: "meter-add", StageBundle: "bundle",
	StageMeterDelete: "meter-delete", StagePortDelete: "port-delete", StageHostDelete: "host-delete",
	StageEffects: "effects",
}

// String returns the stage's name.
func (s Stage) String() string {
	if n, ok := stageNames[s]; ok {
		return n
	}
	return fmt.Sprintf("stage(%d)", int(s))
}

// Op is an operation that puts (creates or updates) or deletes one object on the node.
//
// If New is set, the op puts New. Old is then the version that is known to be on the node, or nil if no version is
// known. If New is nil, the op deletes Old.
type Op struct {
	Old, New Object
	// Units names the units that want the object or are giving it up, for errors and the journal. If New is set, the
	// first unit rendered it.
	Units []string
	// Unread is set for an effect whose state is not known: conntrack may have entries that contradict it. Old is then
	// the version that was last known or wanted.
	Unread bool
	// Leftover is set if Old was on the node before the agent started, and no unit has wanted it since.
	Leftover bool
	entry    *entry // the Store entry that the op came from
}

// Key returns the key of the object that the op changes.
func (o Op) Key() Key {
	if o.New != nil {
		return o.New.Key()
	}
	return o.Old.Key()
}

// Kind returns the kind of the object that the op changes.
func (o Op) Kind() Kind {
	if o.New != nil {
		return o.New.Kind()
	}
	return o.Old.Kind()
}

// Delete reports whether the op deletes its object.
func (o Op) Delete() bool { return o.New == nil }

// String returns the op as a diff line: a sign, the object's kind and the object's text. The sign is "+" for a new
// object, "-" for a deleted object and "~" for a changed object.
func (o Op) String() string { return string(o.AppendText(nil)) }

// AppendText appends the result of String to the buffer b, and returns the extended buffer.
func (o Op) AppendText(b []byte) []byte {
	sign := "~ "
	of := o.New
	switch {
	case o.New == nil:
		sign = "- "
		of = o.Old
	case o.Old == nil:
		sign = "+ "
	}
	b = append(append(b, sign...), of.Kind()...)
	return append(append(b, ' '), of.String()...)
}

// BundlePhase returns the op's sort key within an OpenFlow bundle, from 0 to 3. Groups are put before the flows that
// use them, and flows are deleted before their groups.
func (o Op) BundlePhase() int {
	isFlow := o.Kind() == KindFlow
	switch {
	case !o.Delete() && !isFlow:
		return 0
	case !o.Delete():
		return 1
	case isFlow:
		return 2
	}
	return 3
}

// Outcome reports whether an op was applied.
type Outcome int

// The possible outcomes of an Op.
const (
	Done    Outcome = iota // applied and acknowledged
	Refused                // refused by the backend; nothing of this op was applied
	Skipped                // not tried, or rolled back with a refused op of the same bundle
	Unknown                // no answer: it may have been applied
)

// String returns the outcome's name.
func (o Outcome) String() string {
	switch o {
	case Done:
		return "done"
	case Refused:
		return "refused"
	case Skipped:
		return "skipped"
	case Unknown:
		return "unknown"
	}
	return fmt.Sprintf("outcome(%d)", int(o))
}

// ErrNotOurs is the error for an object that already exists on the node and does not belong to Towtank.
var ErrNotOurs = errors.New("already exists and is not owned by Towtank")

// OpResult is the result of one op. Err is set for Refused and Unknown.
type OpResult struct {
	Outcome Outcome
	Err     error
}

// AllResults returns a slice of n results that all have outcome o and error err.
func AllResults(n int, o Outcome, err error) []OpResult {
	r := make([]OpResult, n)
	for i := range r {
		r[i] = OpResult{o, err}
	}
	return r
}
