// Package record captures a run of a scenario as JSON data: the state of the cluster over time, the events, and the
// path and outcome of each packet. The web page and the HTML report display this data. Start reading at Run and
// Recorder; docs/reference/run.md describes each field.
package record

import (
	"encoding/json"

	"towtank/scenarios/runner"
)

// Version is the version of the JSON format of Run. Within a version, fields may only be added.
const Version = 1

// Run is the record of one run of a scenario.
type Run struct {
	Version int    `json:"v"`
	File    string `json:"file"`
	// Source is the scenario as it was run.
	Source  string         `json:"source"`
	Backend string         `json:"backend"`
	Seed    uint64         `json:"seed"`
	Result  runner.Outcome `json:"result"`
	// Ended is set if the run included the end of the file, where all faults end and everything is deleted. Only then
	// does LogHash equal the hash that `towtank run` prints.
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
	// Notes lists the lines that probably check or change nothing.
	Notes []runner.Note `json:"notes,omitempty"`
	// EventsLeftOut counts the events that were dropped because Events had reached MaxEvents.
	EventsLeftOut int `json:"eventsLeftOut,omitempty"`
	// Table is the output of towtank try --json. It is set only in the report of that command.
	Table json.RawMessage `json:"table,omitempty"`
}

// Brief shrinks the record to its results, by removing the cluster snapshots (Moments), events and packets. Use it for
// runs that nobody will inspect.
func (r *Run) Brief() {
	r.Moments = []Moment{}
	r.Events = []Event{}
	r.Packets = []Packet{}
}

// Step is the result of one step of the scenario. Its JSON keys are the same as in `towtank run --json`.
type Step struct {
	Line   int               `json:"line"`
	Index  int               `json:"index"`
	Iter   map[string]string `json:"iter,omitempty"`
	Text   string            `json:"text"`
	Time   int64             `json:"t_ns"`
	Result runner.Outcome    `json:"result"`
	Want   map[string]string `json:"want,omitempty"`
	Got    runner.Got        `json:"got"`
	Detail string            `json:"detail,omitempty"`
	Why    string            `json:"why,omitempty"`
	// Lost has the times of the first and the last loss of a stream. Only run records have this key.
	Lost [2]int64 `json:"lost_ns,omitzero"`
	// Gaps lists the first outages of a stream. Only run records have this key.
	Gaps []Gap `json:"gaps,omitempty"`
}

// Gap is a time during which a stream lost its packets.
type Gap struct {
	From int64 `json:"from_ns"`
	To   int64 `json:"to_ns"`
	// Open is set if the stream stopped before it had recovered.
	Open bool   `json:"open,omitempty"`
	Why  string `json:"why"`
}

// Moment is an incremental snapshot of the cluster at one point in virtual time. It lists only the changes since the
// previous Moment.
type Moment struct {
	// Step is the index of the step that was running, or had just ended.
	Step int   `json:"step"`
	Time int64 `json:"t_ns"`
	// Set lists the Things that are new or have changed. Gone lists the ids of deleted Things.
	Set  []Thing  `json:"set,omitempty"`
	Gone []string `json:"gone,omitempty"`
}

// The values of Thing.Kind.
const (
	KindNode    = "node"
	KindPod     = "pod"
	KindService = "service"
	KindEgress  = "egress"
	KindHost    = "host" // outside the cluster
	KindNetwork = "network"
	KindRouter  = "router" // of a network that is not a VLAN
)

// Thing is one item in the web page's diagram: a node, a Pod, a Service, an Egress, an external host, a router, or
// the network between them.
type Thing struct {
	ID   string `json:"id"` // KIND/NAME or KIND/NAMESPACE/NAME
	Kind string `json:"kind"`
	Name string `json:"name"` // as in scenarios: NAMESPACE/NAME for Pods and Services
	// Node is the node that a Pod runs on, or that holds the address of an Egress.
	Node string `json:"node,omitempty"`
	// IPs lists the Thing's addresses. For a Service, these are its ClusterIPs, external IPs and load-balancer IPs.
	IPs    []string          `json:"ips,omitempty"`
	Labels map[string]string `json:"labels,omitempty"`
	// Wrong briefly describes a problem, such as "not ready". It is "" if the Thing is healthy.
	Wrong string `json:"wrong,omitempty"`
	// Agent and Switch are the states of a node's agent and of its Open vSwitch: sim.AgentRuns, or another value that
	// sim.Node.AgentState returns.
	Agent  string `json:"agent,omitempty"`
	Switch string `json:"switch,omitempty"`
	// Ports lists a Service's ports, such as 80/TCP. Endpoints lists its endpoints, ready or not.
	Ports     []string   `json:"ports,omitempty"`
	Endpoints []Endpoint `json:"endpoints,omitempty"`
	// Cards describes a node's second card, once for each network that it is in.
	Cards []Card `json:"cards,omitempty"`
	// Cut and Losses describe the network: groups that cannot reach each other, and links that lose frames.
	Cut    [][]string `json:"cut,omitempty"`
	Losses []Loss     `json:"losses,omitempty"`
	// Object is the Kubernetes object, without the metadata that the API server generates.
	Object json.RawMessage `json:"object,omitempty"`
}

// Card is a node's second network card in one network.
type Card struct {
	Name string `json:"name"`
	// Network is the name of the network and of its router.
	Network string `json:"network"`
	IP      string `json:"ip,omitempty"`
	// Wrong briefly says why the card does not reach the router. It is "" if the card does.
	Wrong string `json:"wrong,omitempty"`
}

// Endpoint is an endpoint of a Service.
type Endpoint struct {
	IP    string `json:"ip"`
	Pod   string `json:"pod,omitempty"`
	Ready bool   `json:"ready"`
}

// Loss describes a link between A and B that drops a percentage of its frames.
type Loss struct {
	A       string `json:"a"`
	B       string `json:"b"`
	Percent int    `json:"percent"`
}

// Event is an entry of the simulator's event log during a scenario step. Examples are a write to the API, a change that
// an agent made on its node, and a process that was killed.
type Event struct {
	Step int    `json:"step"`
	Time int64  `json:"t_ns"`
	Kind string `json:"kind"` // api, effect, agent, cni, problem
	Who  string `json:"who"`
	Text string `json:"text"`
}

// Packet is the path and outcome of a connection. Within one scenario step, connections with the same source,
// destination and outcome share one Packet, which holds the path of the first connection.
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
	// Reason explains the outcome in one sentence.
	Reason string `json:"reason"`
	Way    []Hop  `json:"way"`
}

// Hop is one step on a packet's path: a table, a group, a rule, a route or a link.
type Hop struct {
	// Leg is 0 for the first packet, 1 for its reply, and 2 for the rest of the exchange.
	Leg int `json:"leg"`
	runner.TraceLine
}

// Invariant describes a violation of an invariant.
type Invariant struct {
	ID     int    `json:"id"`
	Title  string `json:"title"`
	Node   string `json:"node,omitempty"`
	After  int    `json:"after"` // line of the step after which it was checked
	Detail string `json:"detail"`
}

// Error is an error at one line of a scenario, or of a manifest that the scenario applies. The field File names the
// manifest, and is "" for the scenario itself.
type Error struct {
	File string `json:"file,omitempty"`
	Line int    `json:"line"`
	Text string `json:"text"`
	// At is the line of the scenario that applied the manifest.
	At int `json:"at,omitempty"`
}
