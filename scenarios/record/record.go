// Package record has a run of a scenario as data: what was in the cluster, what happened, and what became of each
// packet, and why. The web page and the HTML report show it. docs/reference/run.md describes each field.
package record

import (
	"encoding/json"

	"towtank/scenarios"
)

// Version is the version of the format. Within a version, fields may only be added.
const Version = 1

// Run is one run of a scenario.
type Run struct {
	Version int    `json:"v"`
	File    string `json:"file"`
	// Source is the scenario as it was run.
	Source  string            `json:"source"`
	Backend string            `json:"backend"`
	Seed    uint64            `json:"seed"`
	Result  scenarios.Outcome `json:"result"`
	// Ended is set if the run went on to the end of the file, where all faults end and everything is deleted. Only then
	// is LogHash the same as that of `towtank run`.
	Ended        bool        `json:"ended"`
	LogHash      string      `json:"logHash"`
	Time         int64       `json:"t_ns"`
	Replay       string      `json:"replay,omitempty"`
	Why          string      `json:"why,omitempty"`
	Steps        []Step      `json:"steps"`
	Moments      []Moment    `json:"moments"`
	Events       []Event     `json:"events"`
	Packets      []Packet    `json:"packets"`
	Invariants   []Invariant `json:"invariants"`
	Errors       []Error     `json:"errors"`
	FaultsUnused []string    `json:"faultsUnused,omitempty"`
	// EventsLeftOut is how many events there were beyond MaxEvents.
	EventsLeftOut int `json:"eventsLeftOut,omitempty"`
	// Table is what towtank try --json prints, in the report of that command.
	Table json.RawMessage `json:"table,omitempty"`
}

// Brief removes all but the results, for a run that nobody needs to look into.
func (r *Run) Brief() {
	r.Moments = []Moment{}
	r.Events = []Event{}
	r.Packets = []Packet{}
}

// Step is the result of one line of the scenario. Its keys are those of `towtank run --json`.
type Step struct {
	Line   int               `json:"line"`
	Index  int               `json:"index"`
	Iter   map[string]string `json:"iter,omitempty"`
	Text   string            `json:"text"`
	Time   int64             `json:"t_ns"`
	Result scenarios.Outcome `json:"result"`
	Want   map[string]string `json:"want,omitempty"`
	Got    scenarios.Got     `json:"got"`
	Detail string            `json:"detail,omitempty"`
	Why    string            `json:"why,omitempty"`
}

// Moment is a point in virtual time at which something in the cluster had changed.
type Moment struct {
	// Step is the index of the step that was running, or had just ended.
	Step int   `json:"step"`
	Time int64 `json:"t_ns"`
	// Set are the things that are new or have changed, Gone the ids of those that are gone.
	Set  []Thing  `json:"set,omitempty"`
	Gone []string `json:"gone,omitempty"`
}

// The kinds of things.
const (
	KindNode    = "node"
	KindPod     = "pod"
	KindService = "service"
	KindEgress  = "egress"
	KindHost    = "host" // outside the cluster
	KindNetwork = "network"
)

// Thing is what the page draws: a node, a Pod, a Service, an Egress, a host outside the cluster, or the network between
// them.
type Thing struct {
	ID   string `json:"id"` // KIND/NAME or KIND/NAMESPACE/NAME
	Kind string `json:"kind"`
	Name string `json:"name"` // as scenarios name it: NAMESPACE/NAME of Pods and Services
	// Node is the node that a Pod runs on, or that has the address of an Egress.
	Node string `json:"node,omitempty"`
	// IPs are its addresses; for a Service all that it can be reached at.
	IPs    []string          `json:"ips,omitempty"`
	Labels map[string]string `json:"labels,omitempty"`
	// Wrong says in a few words what is not as it should be; "" if nothing is.
	Wrong string `json:"wrong,omitempty"`
	// Agent and Switch say, for a node, whether its agent and Open vSwitch run: sim.AgentRuns or another state of
	// AgentState.
	Agent  string `json:"agent,omitempty"`
	Switch string `json:"switch,omitempty"`
	// Ports are those of a Service, as in 80/TCP. Endpoints are its endpoints, ready or not.
	Ports     []string   `json:"ports,omitempty"`
	Endpoints []Endpoint `json:"endpoints,omitempty"`
	// Cut and Losses describe the network: groups that cannot reach each other, and links that lose frames.
	Cut    [][]string `json:"cut,omitempty"`
	Losses []Loss     `json:"losses,omitempty"`
	// Object is the Kubernetes object, without the fields that the API server fills in for itself.
	Object json.RawMessage `json:"object,omitempty"`
}

// Endpoint is an endpoint of a Service.
type Endpoint struct {
	IP    string `json:"ip"`
	Pod   string `json:"pod,omitempty"`
	Ready bool   `json:"ready"`
}

// Loss is a link that loses a share of the frames.
type Loss struct {
	A       string `json:"a"`
	B       string `json:"b"`
	Percent int    `json:"percent"`
}

// Event is something that happened within a step: a write to the API, a change that an agent made on its node, a
// process that was killed.
type Event struct {
	Step int    `json:"step"`
	Time int64  `json:"t_ns"`
	Kind string `json:"kind"` // api, effect, agent, cni, problem
	Who  string `json:"who"`
	Text string `json:"text"`
}

// Packet is what became of a connection. Connections of one step that ended in the same way are one Packet: the first.
type Packet struct {
	Step int `json:"step"`
	// From and To are written as in a scenario.
	From string `json:"from"`
	To   string `json:"to"`
	// Count is how many connections of the step ended like this one.
	Count    int    `json:"count"`
	Verdict  string `json:"verdict"` // ok, drop, reject
	Backend  string `json:"backend,omitempty"`
	Source   string `json:"source,omitempty"`
	Via      string `json:"via,omitempty"`
	ReplyVia string `json:"replyVia,omitempty"`
	// Reason says in one sentence how it ended, and why.
	Reason string `json:"reason"`
	Way    []Hop  `json:"way"`
}

// Hop is one thing that happened to a packet on its way: a table, a group, a rule, a route, a link.
type Hop struct {
	// Leg is 0 for the first packet, 1 for its answer, 2 for the rest of the exchange.
	Leg int `json:"leg"`
	scenarios.TraceLine
}

// Invariant is an invariant that was broken.
type Invariant struct {
	ID     int    `json:"id"`
	Title  string `json:"title"`
	Node   string `json:"node,omitempty"`
	After  int    `json:"after"` // line of the step after which it was checked
	Detail string `json:"detail"`
}

// Error is an error in a line of a file: of the scenario if File is "", else of the manifest with that name.
type Error struct {
	File string `json:"file,omitempty"`
	Line int    `json:"line"`
	Text string `json:"text"`
	// At is the line of the scenario that applied the manifest.
	At int `json:"at,omitempty"`
}
