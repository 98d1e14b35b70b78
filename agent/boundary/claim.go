package boundary

import (
	"cmp"
	"net/netip"
)

// A Claim announces which node holds an address from an ExternalIPPool. Agents of different versions exchange claims by
// gossip, so the JSON format must stay compatible.
type Claim struct {
	IP     netip.Addr `json:"ip"`
	Holder string     `json:"holder"`
	// Term increases each time that a node takes over the address.
	Term uint64 `json:"term"`
	// Released withdraws the claim with the same holder and term.
	Released bool `json:"released,omitempty"`
	// Grade is the holder's own grade for the address. Revision starts at 1, and increases when the grade changes
	// within a term.
	Grade    Grade  `json:"grade,omitempty"`
	Revision uint64 `json:"revision,omitempty"`
}

// Grade says how suitable a node is as the holder of one address. A lower grade is better. The numbers are sent between
// agents and must not change.
type Grade int8

const (
	// GradePresent means that the agent cannot remove the address: it was added by hand, or the kernel refuses.
	GradePresent Grade = iota - 1
	// GradeReady is the grade of an ordinary node of the pool.
	GradeReady
	// GradeCordoned means that the node is cordoned or is about to be removed.
	GradeCordoned
	// GradeUnsure is the grade of a candidate that is restarting, silent or cut off from the API server. It appears
	// in a claim only once the holder has been without the API server for a while.
	GradeUnsure
	// GradeRefused means that the node has recently failed to configure the address.
	GradeRefused
	// GradeBarred means that the node may not hold the address, has no room for it, or has lost its switch.
	GradeBarred
	// GradeVacant marks the claim of a node that has dropped the address, which is still in use.
	GradeVacant
)

// GradeImpaired means that the node lacks the link, the network card or the router that the address needs, or is
// shutting down. It has the same number as GradeRefused, because agents of version 0.6 know no other grade between
// GradeUnsure and GradeBarred. The number only orders nodes; an agent distinguishes these states by their cause.
const GradeImpaired = GradeRefused

// Compare orders two claims for the same address, and returns -1, 0 or +1. The greater claim wins. It compares Term,
// which increases each time that a node takes over the address, and then the holder's name.
func (c Claim) Compare(other Claim) int {
	return cmp.Or(cmp.Compare(c.Term, other.Term), cmp.Compare(c.Holder, other.Holder))
}
