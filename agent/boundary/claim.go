package boundary

import (
	"cmp"
	"net/netip"
)

// A Claim says which node holds an address from a pool. Agents exchange claims by gossip, so the fields are a stored
// format.
type Claim struct {
	IP     netip.Addr `json:"ip"`
	Holder string     `json:"holder"`
	// Term grows each time that a node takes the address.
	Term uint64 `json:"term"`
	// Released withdraws the claim with the same holder and term.
	Released bool `json:"released,omitempty"`
}

// Compare orders two claims for the same address. The greater one wins.
func (c Claim) Compare(other Claim) int {
	return cmp.Or(cmp.Compare(c.Term, other.Term), cmp.Compare(c.Holder, other.Holder))
}
