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
}

// Compare orders two claims for the same address by term, and then by holder. The greater claim wins.
func (c Claim) Compare(other Claim) int {
	return cmp.Or(cmp.Compare(c.Term, other.Term), cmp.Compare(c.Holder, other.Holder))
}
