package membership

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Claims stores which node has claimed each IP address, such as an Egress IP. Of several claims for one address, it
// keeps the one that supersedes the others. Every agent keeps all claims, so an agent that starts or reconnects can get
// them from any other agent. The zero value is ready to use.
type Claims struct {
	byIP map[netip.Addr]boundary.Claim
	// releases has a tombstone for the last released claim of each address, so that a delayed message cannot restore
	// the claim. Entries expire after releaseTTL.
	releases map[netip.Addr]release
	// sorted caches the result of All, and is nil after a change. Events share the slice, so it is never modified.
	sorted []boundary.Claim
}

type release struct {
	boundary.Claim
	at time.Time
}

// releaseTTL is how long Claims remembers that a claim for an address was released. This is much longer than gossip
// takes to spread. If the claim reappears later still, the node that held it releases it again.
const releaseTTL = 10 * time.Minute

// Own records the address claims and releases that this node makes itself, and returns the entries to pass on by
// gossip, as Merge does.
//
// A claim's Term is a counter that increases with each takeover of the address. If necessary, Own raises a new claim's
// Term above the Term of the last released claim for that address. Callers cannot do this themselves, because they do
// not see released claims.
func (c *Claims) Own(list []boundary.Claim, now time.Time) []boundary.Claim {
	list = slices.Clone(list)
	for i, claim := range list {
		if !claim.Released {
			list[i].Term = max(claim.Term, c.releases[claim.IP].Term+1)
		}
	}
	return c.Merge(list, now)
}

// Merge records the given address claims and releases. It ignores duplicates, and any entry that is outranked by a
// known entry for the same address (see Supersedes).
//
// It returns the entries that the caller must pass on by gossip. These are the entries that it has just recorded. If a
// given claim has already been released, the result also includes that release.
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
			c.releases[claim.IP] = release{claim, now}
			toGossip = append(toGossip, claim)
			c.sorted = nil
		case !claim.Released && Supersedes(claim, have):
			delete(c.releases, claim.IP)
			c.byIP[claim.IP] = claim
			toGossip = append(toGossip, claim)
			c.sorted = nil
		}
	}
	return toGossip
}

// IsNew reports whether the given claim supersedes the stored claim for its address.
func (c *Claims) IsNew(claim boundary.Claim) bool { return Supersedes(claim, c.byIP[claim.IP]) }

// Forget drops all address claims that the given node holds. Call it when a node has left the cluster, and so cannot
// release its claims itself.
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

// Supersedes reports whether the claim c replaces the other claim for the same address. That is so if c wins by
// Claim.Compare. If the two claims tie, c must have the higher Revision, or the same Revision and the higher Grade.
func Supersedes(c, other boundary.Claim) bool {
	return cmp.Or(c.Compare(other), cmp.Compare(c.Revision, other.Revision), cmp.Compare(c.Grade, other.Grade)) > 0
}
