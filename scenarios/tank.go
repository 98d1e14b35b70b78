package scenarios

import (
	"errors"
	"net/netip"
	"time"

	"towtank/agent/inspect"
	"towtank/scenarios/check"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// Tank is where the steps of a scenario happen: the simulator, or real nodes. Its errors say that a step
// cannot be done as it is written (exit status 2), unless they wrap ErrTank.
type Tank interface {
	// API runs f alone with the Kubernetes API.
	API(f func(k *kube.Cluster))
	// Do does one of the steps of ForTank, and returns what somebody who did it by hand would read. Its names are
	// those of nodes, machines and Pods: see Runner.resolve. An answer of CNI is an *boundary.CNIError.
	Do(st lang.Step) (text string, err error)

	// Nodes and Externals are in the order of the file.
	Nodes() []Machine
	Externals() []Machine
	// Pod is the newest sandbox of a Pod, or its node if it uses that one's network.
	Pod(key string) (Machine, error)
	// Holders returns the names of the nodes that are up and hold an address.
	Holders(ip netip.Addr) []string

	Probe(f Flow) (sim.Result, error)
	Open(f Flow) (Conn, error)
	// Stream sends every so often until it is stopped: on one connection, or on a new one from where the sender is
	// then.
	Stream(name string, f Flow, every time.Duration, one bool) Stream
	Inject(from Machine, fields []sim.Field) (sim.Injected, error)
	// Traced returns the way of the packets that do sends.
	Traced(do func()) []TraceLine

	// Objects returns, in text, the objects on a node that its agent has for matching units.
	Objects(node string, match func(unit string) bool) ([]string, error)
	// Writes are the effects of a node's agent since the last mark; match is nil for those of all units.
	Writes(node string, match func(units []string) bool) (Writes, error)
	// Dump returns what is on a node: switch, host, store, or all for "".
	Dump(node, what string) (string, error)
	// Service returns what the agent of a node says of a Service, by its name or an address of it, and where that
	// leads a client; an invalid one is a Pod of the node.
	Service(node, of string, client netip.Addr) (inspect.Service, error)
	// Invariants are checked by the Runner after every settle, and at the end.
	Invariants() Invariants

	// Now is the time since the tank began.
	Now() time.Duration
	// BeginStep is called before each step, and Note with what is worth a line in the tank's log.
	BeginStep(line, text string)
	Note(who, what string)
	// Problems returns what went wrong inside the tank itself, and forgets it.
	Problems() []string
	Report() Report
}

// ErrTank is wrapped by errors of the tank itself: a program of it did not start, a machine is full.
var ErrTank = errors.New("the tank failed")

// Report is what a tank says of its run so far.
type Report struct {
	LogHash      string   // of its log, "" if that differs from run to run
	FaultsUnused []string // faults that hit less often than they were to
}

// Invariants are what must hold without being written; only failures are returned.
type Invariants interface {
	AfterSettle() []check.Result
	// End ends the file: faults end, everything is deleted, and nothing may be left, unless keep is set.
	End(keep bool) []check.Result
	// Clean returns what is wrong with a node that is to be clean.
	Clean(node string) []string
	// Probed compares a probe without expectation with the reference model.
	Probed(f Flow, r sim.Result) []check.Result
}

// Machine is who has addresses and sends traffic: a node, an external host or a Pod.
type Machine struct {
	Name     string       // of a Pod: namespace/name
	Addrs    []netip.Addr // at most one of each family; of a node, those by which the others reach it
	Gateways []netip.Addr // of a node: its addresses in its own Pod networks
}

// Addr is invalid if the machine has none of the family.
func (m Machine) Addr(v6 bool) netip.Addr { return ofFamily(m.Addrs, v6) }

// Gateway is invalid if the machine has none of the family.
func (m Machine) Gateway(v6 bool) netip.Addr { return ofFamily(m.Gateways, v6) }

func ofFamily(list []netip.Addr, v6 bool) netip.Addr {
	for _, a := range list {
		if a.Is6() == v6 {
			return a
		}
	}
	return netip.Addr{}
}

// Flow is one connection, or one datagram and its answer.
type Flow struct {
	From  Machine
	Bind  netip.Addr // the source address; invalid: the sender's own, or for a node what its routes say
	To    netip.Addr // invalid: the other end has no address
	Port  uint16
	Proto uint8
	SPort uint16 // 0: the next unused from 40000 up
	Size  int    // bytes of the IP packet; 0: as small as possible
	DF    bool
	Next  string // the node that is the next hop of an external host, "" for its own
	HTTP  bool   // asks a health port for its status
	// EveryEndpoint and Unbound are as in sim.Flow. Other backends ignore them.
	EveryEndpoint, Unbound bool
}

// Conn is a connection that stays open.
type Conn interface {
	Last() sim.Result // of the last packet
	// Send sends one more packet: of a size in bytes, and with DF or without.
	Send(size int, df bool) sim.Result
	WasReset() bool
	Close()
}

// Stream sends at a steady beat.
type Stream interface {
	// Stop ends it, and returns what every packet experienced, in order.
	Stop() []sim.Result
}

// Writes are effects of a node's agent.
type Writes struct {
	Count map[string]int      // by seam (switch, host, api), and packet-in
	First map[string][]string // the first of each seam, in text
}
