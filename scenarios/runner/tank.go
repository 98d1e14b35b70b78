package runner

import (
	"errors"
	"net/netip"
	"time"

	"towtank/agent/inspect"
	"towtank/agent/observe/flowrecord"
	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/kube"
)

// Tank is a backend that runs the steps of a scenario: the simulator, or real nodes. If the backend itself fails, it
// must return an error that wraps ErrTank. The Runner treats most other errors as a mistake in the scenario (exit
// status 2).
type Tank interface {
	// API calls f with exclusive access to the Kubernetes API.
	API(f func(k *kube.Cluster))
	// Do runs a step that the Runner does not implement itself (see ForTank), and returns the step's output, such as
	// the output of a host command. The Runner has already resolved references such as owner/IP and backend/NAME to
	// plain names. If a CNI call fails, the error is a *boundary.CNIError.
	Do(st lang.Step) (text string, err error)
	// AwaitWork waits for the work whose duration depends on the machine's speed: the start of a Pod, a process or a
	// watch, and each write. It does not wait for timers, or for work that a fault holds up.
	AwaitWork() error

	// Nodes and Externals return the nodes and the external hosts, in the order in which the file declares them.
	Nodes() []Machine
	Externals() []Machine
	// Pod returns the newest sandbox of the Pod namespace/name. For a Pod with hostNetwork, it returns the Pod's node.
	Pod(key string) (Machine, error)
	// Holders returns the names of the running nodes that have the address ip.
	Holders(ip netip.Addr) []string

	// Probe opens a connection, and closes it again. Open leaves the connection open.
	Probe(f Flow) (sim.Result, error)
	Open(f Flow) (Conn, error)
	// Stream starts to send a packet at each interval. If singleConn is true, all packets use a single connection. If
	// it is false, each packet opens a new connection, from the sender's location at that time.
	Stream(name string, f Flow, every time.Duration, singleConn bool) Stream
	// Inject sends one raw packet with the given header fields.
	Inject(from Machine, fields []sim.Field) (sim.Injected, error)
	// Traced calls sendPackets, and returns the trace of the packets that this function sends.
	Traced(sendPackets func()) []TraceLine

	// Ask sends the DNS query of x on a new connection, like sim.World.Ask. Publish sets the zone from which the
	// servers of the scenario answer the agents' own lookups.
	Ask(f Flow, x dns.Exchange) (sim.Result, error)
	Publish(dns.Zone) error
	// Forge sends sim.ForgedFrame from an external host to a Pod's node, and reports whether the Pod received it.
	Forge(from, pod Machine, v6 bool) (bool, error)

	// Connections queries the records of a node's agent. On a real node, the agent first handles the reports that are
	// in flight.
	Connections(node string, q flowrecord.Query) (flowrecord.Page, error)
	// Conntrack returns the conntrack entries of a node's switch in the given zones.
	Conntrack(node string, zones []uint16) ([]datapath.ConntrackEntry, error)
	// FaultHits returns how often each of the node's faults has occurred, in the order in which they were injected.
	FaultHits(node string) []int

	// Objects returns, as text, the node's datapath objects in the units for which matchUnit returns true. A unit is a
	// group of flows, routes and rules that an agent installs together.
	Objects(node string, matchUnit func(unit string) bool) ([]string, error)
	// Writes returns the writes of the node's agent since the last mark step. matchUnits filters the writes by their
	// units; nil selects all writes.
	Writes(node string, matchUnits func(units []string) bool) (Writes, error)
	// Dump returns the state of the node as text. The section is "switch", "host" or "store", or "" for all three.
	Dump(node, section string) (string, error)
	// Service asks the node's agent to describe the Service that nameOrAddr identifies, and the endpoints that the
	// given client would reach. The zero client address stands for a Pod on that node.
	Service(node, nameOrAddr string, client netip.Addr) (inspect.Service, error)
	// Invariants returns the checks that the Runner calls after every settle, and at the end of the file.
	Invariants() Invariants

	// Now returns the time since the tank started.
	Now() time.Duration
	// BeginStep is called before each step. Note adds a line to the tank's log.
	BeginStep(line, text string)
	Note(who, what string)
	// Problems returns and clears the internal failures of the tank.
	Problems() []string
	Report() Report
}

// ErrTank is wrapped by errors that are the fault of the backend and not of the scenario, for example when a program
// does not start, or a machine runs out of resources.
var ErrTank = errors.New("the tank failed")

// ErrBusy is wrapped by the error of a real backend that has waited in vain for its nodes to finish their work.
var ErrBusy = errors.New("the cluster is still busy")

// Report summarises a backend's run so far.
type Report struct {
	LogHash      string   // hash of the event log; "" if the log is not deterministic
	FaultsUnused []string // injected faults that fired less often than requested
}

// Invariants checks the rules that apply to every scenario, in addition to the expectations in the file. Its methods
// return only failures.
type Invariants interface {
	AfterSettle() []invariant.Result
	// End runs the checks at the end of a file. It ends all faults, deletes the workloads and the network objects, and
	// checks that nothing is left on the nodes. If keep is true, it skips this cleanup.
	End(keep bool) []invariant.Result
	// Clean returns the problems that make expect-clean fail on node.
	Clean(node string) []string
	// Probed compares the result of a probe that has no expectation with the reference model.
	Probed(f Flow, r sim.Result) []invariant.Result
}

// Machine is a sender or receiver of traffic: a node, an external host or a Pod.
type Machine struct {
	Name     string       // for a Pod, namespace/name
	Addrs    []netip.Addr // at most one per IP family; for a node, the addresses at which other nodes reach it
	Gateways []netip.Addr // for a node, its addresses in its own Pod CIDRs
}

// Addr returns the machine's IPv6 address if v6 is set, and otherwise its IPv4 address. The result is invalid if the
// machine has no such address.
func (m Machine) Addr(v6 bool) netip.Addr { return ofFamily(m.Addrs, v6) }

// Gateway returns a node's IPv6 gateway address if v6 is set, and otherwise its IPv4 gateway address. The result is
// invalid if the machine has no such address.
func (m Machine) Gateway(v6 bool) netip.Addr { return ofFamily(m.Gateways, v6) }

func ofFamily(list []netip.Addr, v6 bool) netip.Addr {
	for _, a := range list {
		if a.Is6() == v6 {
			return a
		}
	}
	return netip.Addr{}
}

// Flow describes a connection to open, or a datagram to send, with all addresses resolved.
type Flow struct {
	From  Machine
	Bind  netip.Addr // source address; if invalid, the sender's address, which a node selects by its routes
	To    netip.Addr // invalid if the destination has no address
	Port  uint16
	Proto uint8
	SPort uint16 // source port; 0 selects the next unused port, starting at 40000
	Size  int    // length of the IP packet in bytes; 0 means as small as possible
	DF    bool
	Next  string // node that an external host uses as next hop; "" for its default
	HTTP  bool   // requests the HTTP status of a health check port
	// EveryEndpoint and Unbound are as in sim.Flow. Other backends ignore them.
	EveryEndpoint, Unbound bool
}

// Conn is a connection that stays open.
type Conn interface {
	Last() sim.Result // returns the result of the last packet
	// Send sends another packet of size bytes. df sets the Don't Fragment bit.
	Send(size int, df bool) sim.Result
	WasReset() bool
	Close()
}

// Stream is traffic that is sent at a fixed interval until it is stopped.
type Stream interface {
	// Stop ends the stream, and returns the result of each packet, in order.
	Stop() []sim.Result
}

// Writes summarises the writes of a node's agent, for expect-writes.
type Writes struct {
	Count map[string]int      // keyed by the destination (switch, host or api), or by packet-in
	First map[string][]string // the first few writes to each destination, as text
}
