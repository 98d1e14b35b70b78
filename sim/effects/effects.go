// Package effects classifies an agent's operations on its node and on the API server, which are called effects. It
// defines the latency of each class, and the faults that a scenario can inject (see Fault). The simulator uses it to
// count, log and fail effects. So does the simulated API server in tests with real nodes.
package effects

import (
	"fmt"
	"time"

	"towtank/datapath"
)

// The classes of effects that a scenario can name in Fault.Effect.
const (
	Switch    = string(datapath.ClassSwitch) // a bundle of groups and flows
	Ports     = string(datapath.ClassPorts)
	Meters    = string(datapath.ClassMeters)
	Flush     = string(datapath.ClassFlush) // of conntrack entries
	IPTables  = string(datapath.ClassIPTables)
	IPSet     = string(datapath.ClassIPSet)
	Route     = string(datapath.ClassRoute) // routes, rules, neighbours
	Address   = string(datapath.ClassAddress)
	Link      = string(datapath.ClassLink)
	IPAM      = "ipam"
	APIStatus = "api-status"
	APIGet    = "api-get"
	Announce  = string(datapath.ClassAnnounce) // of an address to the neighbours
)

// The classes of effects that scenarios do not name. A Fault whose Effect is "any" still applies to them. An effect of
// the class Health is hit only by faults that kill the agent.
const (
	Sysctl  = string(datapath.ClassSysctl)
	Health  = string(datapath.ClassHealth)
	Resolve = string(datapath.ClassResolve) // of tunnel neighbours
	Record  = "record"                      // of an Event
)

// DumpConntrack is the effect class of conntrack dumps. A dump is only a read, so it is neither counted nor recorded in
// a node's journal. Only a Fault that names this class hits a dump; a Fault whose Effect is "any" does not.
const DumpConntrack = string(datapath.ClassDumpConntrack)

// class holds the properties of a class of effects.
type class struct {
	seam    string // see SeamOf
	latency time.Duration
}

var classes = map[string]class{
	Switch:        {"switch", time.Millisecond},
	Ports:         {"switch", 3 * time.Millisecond},
	Meters:        {"switch", time.Millisecond},
	Flush:         {"switch", time.Millisecond},
	Resolve:       {"", time.Millisecond},
	IPTables:      {"host", 5 * time.Millisecond},
	IPSet:         {"host", 2 * time.Millisecond},
	Route:         {"host", time.Millisecond},
	Address:       {"host", time.Millisecond},
	Link:          {"host", 30 * time.Millisecond},
	Sysctl:        {"host", 500 * time.Microsecond},
	Health:        {"host", 500 * time.Microsecond},
	Announce:      {"", 100 * time.Microsecond},
	IPAM:          {"host", 3 * time.Millisecond},
	APIStatus:     {"api", 5 * time.Millisecond},
	Record:        {"api", time.Millisecond},
	APIGet:        {"", 5 * time.Millisecond},
	DumpConntrack: {},
}

func init() {
	for _, k := range datapath.Kinds() {
		if c := ClassOf(k); classes[c].latency == 0 {
			panic(fmt.Sprintf("sim/effects: writes of kind %s, class %s, have no line in classes", k, c))
		}
	}
}

// ClassOf returns the effect class for writes of objects of kind k.
func ClassOf(k datapath.Kind) string { return string(datapath.ClassOf(k)) }

// SeamOf returns the category under which effects of the given class are counted as writes: "switch", "host" or "api".
// It returns "" for a class that does not count as a write, such as APIGet or Announce.
func SeamOf(class string) string { return classes[class].seam }

// perMessage is the latency that each message adds to a write to the switch.
const perMessage = 5 * time.Microsecond

// Latency returns the simulated duration of an effect of a class. messages is the number of messages in a write to the
// switch, and 0 for other effects.
func Latency(class string, messages int) time.Duration {
	return classes[class].latency + time.Duration(messages)*perMessage
}

// Entry is one effect in a node's journal, the list of its agents' operations on the node and on the API server.
type Entry struct {
	At    time.Time
	Class string
	Units []string
	// About names the Kubernetes objects of those Units whose names do not identify them, such as pod/NS/NAME for a
	// sandbox. It includes the objects at the unit's previous effect, because this effect may undo that one.
	About []string
	Text  string
	Fault Mode
}
