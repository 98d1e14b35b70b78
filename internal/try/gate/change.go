package gate

import (
	"fmt"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/lib/escape"
)

// These are the ways in which a connection can differ between two compared clusters. They are the values of
// Change.What.
const (
	Lost    = "lost"
	Broken  = "broken"  // a new target is not reached
	Unsure  = "unknown" // the result may have changed, but depends on something that is not simulated
	Address = "address" // the target sees the client with another address
	Gained  = "gained"
	// Rerouted connections still work, but lead to another workload or host.
	Rerouted = "rerouted"
)

// Change describes how the connections from a set of clients to one target differ between two clusters.
type Change struct {
	What string `json:"what"`
	To   string `json:"to"`
	// Network and Port are set if the change is about that part of the target.
	Network string `json:"network,omitempty"`
	Port    string `json:"port,omitempty"`
	// From names the clients, which are workloads or outside clients. All is set if it includes every workload that
	// both clusters have.
	From []string `json:"from,omitempty"`
	All  bool     `json:"all,omitempty"`
	// Before and After are the verdicts as the table shows them or, for other kinds of change, the source addresses or
	// backends.
	Before  string   `json:"before"`
	After   string   `json:"after"`
	Reasons []string `json:"reasons,omitempty"`
	// Causes describes the changed objects that are most likely responsible.
	Causes []string `json:"causes"`
	// Expected is set for a loss that the file of expectations accepts, and for a change whose check the target object
	// ignores.
	Expected bool `json:"expected,omitempty"`
	// IfEnforced is set for a loss that was found with enforced policies, in a cluster that does not enforce them.
	IfEnforced bool `json:"ifEnforced,omitempty"`

	// Line is the target in the newer cluster, unless only the older cluster has it. Clients has indexes of the newer
	// cluster.
	Line       *facts.Line `json:"-"`
	Clients    bitset.Set  `json:"-"`
	NewClients bool        `json:"-"`
	// IsDuplicate is set for a change at Pods if another Change already reports the same for their Service.
	IsDuplicate bool `json:"-"`
	// Who and Target are the display names of the clients and the target. edited has the IDs of the objects in Causes.
	Who, Target string `json:"-"`
	edited      []string
	// object and field are where a reviewer should look.
	object, field string
}

// fails reports whether the change is a lost connection that was not expected. Such a change makes the comparison of
// two clusters fail.
func (c *Change) fails() bool { return c.What == Lost && !c.Expected }

// Label returns the kind of the change in upper case, or "EXPECTED" for an expected change.
func (c *Change) Label() string {
	if c.Expected {
		return "EXPECTED"
	}
	return strings.ToUpper(c.What)
}

func (c *Change) String() string {
	return fmt.Sprintf("%s %s -> %s: was %s, is %s", c.Label(), c.Who, c.Target, c.Before, c.Result())
}

// Result returns c.After, followed by "if policies were enforced" if c.IfEnforced is set.
func (c *Change) Result() string {
	if c.IfEnforced {
		return c.After + " " + IfEnforced
	}
	return c.After
}

// sentences returns the change as text: the summary from Change.String, followed by all the sentences in c.Reasons.
func (c *Change) sentences() string {
	return strings.Join(append([]string{c.String() + "."}, c.Reasons...), " ")
}

// ChangeFindings returns a finding for each change. It skips a change at a workload's Pods if the same change is
// already reported for their Service (see Change.IsDuplicate).
func ChangeFindings(changes []Change) (out []finding.Finding) {
	for _, c := range changes {
		f := finding.Finding{Check: finding.ConnectionChanged, Object: c.object, Field: c.field,
			Others: []string{c.Target},
			Key:    c.Label() + " " + c.Who, Text: escape.Line(c.sentences())}
		if c.fails() {
			f.Check = finding.ConnectionLost
		} else if c.What == Broken && !c.Expected {
			f.Check = finding.ConnectionBroken
		} else if c.What == Rerouted && !c.Expected {
			f.Check = finding.ConnectionRerouted
		}
		if !c.IsDuplicate {
			out = append(out, f)
		}
	}
	return out
}
