package membership

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
)

// Claims has the winning claim for each address. Every agent keeps all of them, so an agent that starts or returns
// gets them from any other one. The zero value is empty.
type Claims struct {
	rows map[netip.Addr]boundary.Claim
	// sorted is nil after a change. Events share it, so it is never modified.
	sorted []boundary.Claim
}

// Merge records claims and releases. It returns those that were new, which the caller passes on to other agents.
//
// A release leaves no record. If a late message brings the claim back, its holder releases it again.
func (c *Claims) Merge(list []boundary.Claim) (news []boundary.Claim) {
	if c.rows == nil {
		c.rows = map[netip.Addr]boundary.Claim{}
	}
	for _, claim := range list {
		have, known := c.rows[claim.IP]
		switch {
		case claim.Released && known && claim.Compare(have) >= 0:
			delete(c.rows, claim.IP)
		case !claim.Released && claim.IP.IsValid() && claim.Compare(have) > 0:
			c.rows[claim.IP] = claim
		default:
			continue
		}
		news, c.sorted = append(news, claim), nil
	}
	return news
}

// Forget drops the claims of a node that has left the cluster, and so cannot release them.
func (c *Claims) Forget(node string) {
	maps.DeleteFunc(c.rows, func(_ netip.Addr, claim boundary.Claim) bool { return claim.Holder == node })
	c.sorted = nil
}

// All returns the claims, sorted by address. The caller must not modify the list.
func (c *Claims) All() []boundary.Claim {
	if c.sorted == nil {
		c.sorted = slices.SortedFunc(maps.Values(c.rows), func(a, b boundary.Claim) int { return a.IP.Compare(b.IP) })
	}
	return c.sorted
}
