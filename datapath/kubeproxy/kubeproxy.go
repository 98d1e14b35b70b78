// Package kubeproxy finds what kube-proxy has left on a node, in any of its three modes, and plans the removal. It does
// no I/O: the Linux driver and the simulator read the State, and run the Steps. Start reading at Find.
//
// The removal has three phases, and the agent may die after any step:
//
//	Disable ──▶ flush conntrack ──▶ Delete
//
// After Disable, kube-proxy's rules translate no new flow, but its chains, sets and maps still list its frontends. So
// an agent that starts before Delete has finished finds the frontends again, and repeats the flush.
package kubeproxy

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"towtank/datapath"
)

// The TCP ports on which kube-proxy listens by default.
const (
	MetricsPort = 10249
	HealthPort  = 10256
)

// Host is the agent's access to kube-proxy's state on its node. Each method returns at once. Its callback done runs
// later on the caller's event loop, exactly once.
type Host interface {
	// Listens reports whether another process than the agent listens on MetricsPort or HealthPort.
	Listens(done func(bool, error))
	// Find reads the node's State, and returns the result of the function Find for it.
	Find(done func(*Leftovers, error))
	// Run runs one step of a removal.
	Run(step Step, done func(error))
}

// State is the part of a node's network configuration in which kube-proxy may have left something.
type State struct {
	// IPTables has an element for each IP family and each backend in use.
	IPTables []SavedRules
	// IPSets is the output of "ipset save", at least for the sets that IsSet accepts.
	IPSets string
	// NFTables has the tables that are named NFTableName.
	NFTables []NFTable
	// HasDevice is set if the link Device exists.
	HasDevice bool
	// VirtualServers has all virtual servers of IPVS.
	VirtualServers []Frontend
}

// Frontend is the address, protocol and port of a Service. A node port has no address.
type Frontend struct {
	Proto uint8
	Addr  netip.Addr
	Port  uint16
}

// Step is one write to the node. Either Command or VirtualServers is set.
type Step struct {
	// Command is a program with its arguments, and Input is its standard input.
	Command []string
	Input   string
	// VirtualServers lists the virtual servers of IPVS to delete.
	VirtualServers []Frontend
}

// String describes the step without its Input.
func (s Step) String() string {
	if len(s.Command) == 0 {
		return "delete virtual servers"
	}
	return strings.Join(s.Command, " ")
}

// Leftovers describes what kube-proxy has left on a node, and how to remove it.
type Leftovers struct {
	// Parts names the leftovers for a reader, such as "iptables rules". It is empty if there are none.
	Parts []string
	// IsActive is set if packets can reach the rules for Services. It is not set for what a removal may find later,
	// such as the chains that portmap no longer needs.
	IsActive bool
	// Disable has the steps that take the leftovers out of use, and Delete has the steps that remove the rest. Run each
	// list in order, and flush conntrack between the two.
	Disable, Delete []Step

	frontends map[Frontend]bool
}

// Find returns the leftovers of kube-proxy in the given state of a node.
func Find(state State) *Leftovers {
	l := &Leftovers{frontends: map[Frontend]bool{}}
	var setsInUse []string
	for _, saved := range state.IPTables {
		setsInUse = append(setsInUse, l.addIPTables(saved)...)
	}
	l.addIPVS(state, setsInUse)
	for _, table := range state.NFTables {
		l.addNFTable(table)
	}
	return l
}

// HasFrontend reports whether the leftovers name the original destination of the conntrack entry e as a frontend.
func (l *Leftovers) HasFrontend(e datapath.ConntrackEntry) bool {
	nodePort := Frontend{Proto: e.Proto, Port: e.OrigDst.Port()}
	return l.frontends[nodePort] || l.frontends[Frontend{Proto: e.Proto, Addr: e.OrigDst.Addr(), Port: nodePort.Port}]
}

func (l *Leftovers) addPart(name string) {
	if !slices.Contains(l.Parts, name) {
		l.Parts = append(l.Parts, name)
	}
}

// protocols has the IP protocol numbers of the protocols that a Service can have.
var protocols = map[string]uint8{"tcp": 6, "udp": 17, "sctp": 132}

// addFrontend records a frontend from the texts of its protocol, address and port. The address is "" for a node port.
// Texts that describe no frontend are ignored.
func (l *Leftovers) addFrontend(proto, address, port string) {
	if f, ok := parseFrontend(proto, address, port); ok {
		l.frontends[f] = true
	}
}

func parseFrontend(proto, address, port string) (f Frontend, ok bool) {
	number, portErr := strconv.ParseUint(port, 10, 16)
	addr, addrErr := netip.ParseAddr(address)
	ok = protocols[proto] != 0 && portErr == nil && (address == "" || addrErr == nil)
	return Frontend{Proto: protocols[proto], Addr: addr, Port: uint16(number)}, ok
}
