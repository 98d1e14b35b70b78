package membership

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Claims has the winning claim for each address. Every agent keeps all of them, so an agent that starts or returns
// gets them from any other one. The zero value is empty.
type Claims struct {
	byIP map[netip.Addr]boundary.Claim
	// releases has the last release for each address, for a while. It keeps a late message from bringing the claim
	// back.
	releases map[netip.Addr]release
	// sorted is nil after a change. Events share it, so it is never modified.
	sorted []boundary.Claim
}

type release struct {
	boundary.Claim
	at time.Time
}

// releaseTTL is much longer than gossip takes. A claim that comes back later is released again by its holder.
const releaseTTL = 10 * time.Minute

// Own is Merge for the claims of this node. The agent does not know released claims, so this raises terms above those.
func (c *Claims) Own(list []boundary.Claim, now time.Time) []boundary.Claim {
	list = slices.Clone(list)
	for i, claim := range list {
		if !claim.Released {
			list[i].Term = max(claim.Term, c.releases[claim.IP].Term+1)
		}
	}
	return c.Merge(list, now)
}

// Merge records claims and releases. It returns what the caller must pass on to other agents: those that were new, and
// the release of each claim that the sender should have dropped.
func (c *Claims) Merge(list []boundary.Claim, now time.Time) (toGossip []boundary.Claim) {
	if c.byIP == nil {
		c.byIP = map[netip.Addr]boundary.Claim{}
		c.releases = map[netip.Addr]release{}
	}
	maps.DeleteFunc(c.releases, func(_ netip.Addr, r release) bool { return now.Sub(r.at) > releaseTTL })
	for _, claim := range list {
		have := c.byIP[claim.IP]
		switch r, released := c.releases[claim.IP]; {
		case !claim.IP.IsValid():
		case released && claim.Compare(r.Claim) <= 0:
			if !claim.Released {
				toGossip = append(toGossip, r.Claim)
			}
		case claim.Released && claim.Compare(have) >= 0:
			delete(c.byIP, claim.IP)
			c.releases[claim.IP], toGossip, c.sorted = release{claim, now}, append(toGossip, claim), nil
		case !claim.Released && claim.Compare(have) > 0:
			delete(c.releases, claim.IP)
			c.byIP[claim.IP], toGossip, c.sorted = claim, append(toGossip, claim), nil
		}
	}
	return toGossip
}

// Forget drops the claims of a node that has left the cluster, and so cannot release them.
func (c *Claims) Forget(node string) {
	maps.DeleteFunc(c.byIP, func(_ netip.Addr, claim boundary.Claim) bool { return claim.Holder == node })
	c.sorted = nil
}

// All returns the claims, sorted by address. The caller must not modify the list.
func (c *Claims) All() []boundary.Claim {
	if c.sorted == nil {
		c.sorted = slices.SortedFunc(maps.Values(c.byIP), func(a, b boundary.Claim) int { return a.IP.Compare(b.IP) })
	}
	return c.sorted
}
