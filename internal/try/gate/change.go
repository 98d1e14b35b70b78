package gate

import (
	"fmt"
	"strings"

	"towtank/internal/ground/plain"
	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
)

// What a change does to connections.
const (
	Lost    = "lost"
	Broken  = "broken"  // a new target is not reached
	Unsure  = "unknown" // it may have changed, and depends on what is not simulated
	Address = "address" // the target sees the client with another address
	Gained  = "gained"
	// Rerouted connections still work, but lead to another workload or host.
	Rerouted = "rerouted"
)

// Change is what becomes of the connections of some clients to a target.
type Change struct {
	What string `json:"what"`
	To   string `json:"to"`
	// Network and Port are set if the change is about that part of the target.
	Network string `json:"network,omitempty"`
	Port    string `json:"port,omitempty"`
	// From are workloads, or clients outside. All is set if it has every workload that both clusters have.
	From []string `json:"from,omitempty"`
	All  bool     `json:"all,omitempty"`
	// Before and After are the cells, or the addresses.
	Before  string   `json:"before"`
	After   string   `json:"after"`
	Reasons []string `json:"reasons,omitempty"`
	// Causes are the objects that differ and have to do with it.
	Causes []string `json:"causes"`
	// Expected is set for a loss that the file of expectations asks for, and for a change that its target accepts.
	Expected bool `json:"expected,omitempty"`
	// IfEnforced is set for a loss that was found with enforced policies, in a cluster that does not enforce them.
	IfEnforced bool `json:"ifEnforced,omitempty"`

	// Line is that of the newer cluster, unless only the older one has it. The clients are those of the newer one.
	Line       *facts.Line `json:"-"`
	Clients    bitset.Set  `json:"-"`
	NewClients bool        `json:"-"`
	// Echo is set for a change at some Pods if another one says the same of their Service.
	Echo bool `json:"-"`
	// Who and Target are for people, and edited are the objects of Causes.
	Who, Target string `json:"-"`
	edited      []string
	// object and field are where a reviewer should look.
	object, field string
}

// fails reports whether a change makes the comparison fail.
func (c *Change) fails() bool { return c.What == Lost && !c.Expected }

// Label is the word for a change in capitals.
func (c *Change) Label() string {
	if c.Expected {
		return "EXPECTED"
	}
	return strings.ToUpper(c.What)
}

func (c *Change) String() string {
	return fmt.Sprintf("%s %s -> %s: was %s, is %s", c.Label(), c.Who, c.Target, c.Before, c.Result())
}

// Result is After, followed by the condition under which it applies, if there is one.
func (c *Change) Result() string {
	if c.IfEnforced {
		return c.After + " " + IfEnforced
	}
	return c.After
}

// sentences describes a change with all its reasons.
func (c *Change) sentences() string {
	return strings.Join(append([]string{c.String() + "."}, c.Reasons...), " ")
}

// ChangeFindings returns some changes as findings.
func ChangeFindings(changes []Change) (out []finding.Finding) {
	for _, c := range changes {
		f := finding.Finding{Check: finding.ConnectionChanged, Object: c.object, Field: c.field,
			Others: []string{c.Target},
			Key:    c.Label() + " " + c.Who, Text: plain.Line(c.sentences())}
		if c.fails() {
			f.Check = finding.ConnectionLost
		} else if c.What == Broken && !c.Expected {
			f.Check = finding.ConnectionBroken
		} else if c.What == Rerouted && !c.Expected {
			f.Check = finding.ConnectionRerouted
		}
		if !c.Echo {
			out = append(out, f)
		}
	}
	return out
}
