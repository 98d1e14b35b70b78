package state

import (
	"net/netip"

	"towtank/agent/policies/rule"
	"towtank/agent/unit"
)

// Concerns normally share derived data through tables. These interfaces are for queries about a single packet, whose
// results cannot be listed in a table.

// Judge explains the verdicts of network policies on individual connections. Package policy implements it.
type Judge interface {
	// Explain returns the reason why a connection was dropped.
	Explain(rule.Drop) rule.Reason
	// DecidingPolicies returns the policies behind a verdict on the Pod with the address podAddr. ruleID is the ID of a
	// rule, or another value of rule.Drop.By.
	DecidingPolicies(ruleID uint32, d rule.Direction, podAddr netip.Addr) []string
	// AllowedByDomain reports whether a rule with domain names allows a denied connection.
	AllowedByDomain(rule.Drop) bool
	// IsPrematureDenial reports whether policies are in audit mode, and the packet was denied only because it arrived
	// before the flows for a DNS reply were installed.
	IsPrematureDenial(rule.Drop) bool
}

// Names provides the domain names of the addresses that Pods have received from DNS. Package domains implements it.
// Each unit.Way is a pair of a Pod's address and an address that the Pod has received.
type Names interface {
	// NameOf returns the name for which a Pod has received an address most recently, or "".
	NameOf(unit.Way) string
	// IsFresh reports whether the Pod has received the address so recently that its flows may not be in effect yet.
	IsFresh(unit.Way) bool
	// UnconfirmedName returns the name in a DNS reply over TCP that has the address and still awaits confirmation, or
	// "".
	UnconfirmedName(unit.Way) string
	// Opened is called when the switch has installed, updated or removed the flows that allow the address.
	Opened(unit.Way)
}

// Frontends maps a load-balanced connection back to the Service address that the client connected to.
type Frontends interface {
	// Dialled returns the Service and Service port that own an OpenFlow group. It also translates bridgeDst, the
	// destination with which the packet entered the bridge, back to the address that the client connected to.
	Dialled(group uint32, bridgeDst netip.Addr) (service string, port uint16, dialled netip.Addr)
}
