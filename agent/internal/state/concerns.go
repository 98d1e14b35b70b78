package state

import (
	"net/netip"

	"towtank/agent/internal/rule"
	"towtank/internal/plugin/unit"
)

// Concerns share what they derive through tables. These interfaces answer the questions about a single packet, which
// no table could list.

// Judge explains what policies have done with a packet.
type Judge interface {
	// Explain says why a connection was dropped.
	Explain(rule.Drop) rule.Reason
	// Decider returns the policies that have decided about a Pod's address, given a rule's identifier or what else
	// drops a connection.
	Decider(by uint32, d rule.Direction, subject netip.Addr) []string
	// Covers reports whether a rule with domain names allows a denied connection.
	Covers(rule.Drop) bool
	// Early reports whether the mode is audit, and a packet was denied only because it was faster than the flows for
	// an answer of DNS.
	Early(rule.Drop) bool
}

// Names knows the answers that Pods have received from DNS.
type Names interface {
	// NameOf returns the name for which a Pod has received an address most recently, or "".
	NameOf(unit.Way) string
	// IsFresh reports whether that answer is so new that the switch may not apply its flows yet.
	IsFresh(unit.Way) bool
	// Claimed returns the name of an answer over TCP with that address that is still being confirmed, or "".
	Claimed(unit.Way) string
	// Opened is called when the flows of an address are realised.
	Opened(unit.Way)
}

// Frontends knows what a client of a Service has dialled.
type Frontends interface {
	// Dialled returns the Service whose group has picked an endpoint, and the port in its spec. It also translates the
	// address with which the packet entered the bridge back to the one that the client dialled.
	Dialled(group uint32, entered netip.Addr) (service string, port uint16, dialled netip.Addr)
}
