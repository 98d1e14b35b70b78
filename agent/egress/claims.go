package egress

import (
	"cmp"
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/tables"
)

// A node claims a pool address once it forwards traffic for it, and releases the claim once the address has moved away.
// Claims reach all agents by gossip. The claim with the highest term determines the holder, even without the API
// server. If there is no claim, the status is used instead: all agents may have restarted, or some may run an earlier
// release.

// deriveHolders registers the rules that maintain the tables claimHolder and observedHolder.
func (v *view) deriveHolders() {
	update := func(ip netip.Addr) {
		holder := v.Claims.Get(ip).Holder
		if holder != "" && (v.Members().WithoutClaims || !v.IsAlive(holder)) {
			holder = ""
		}
		v.claimHolder.Put(ip, holder, holder != "")
		holder = cmp.Or(holder, v.statusHolder.Get(ip))
		v.observedHolder.Put(ip, holder, holder != "")
	}
	reads.Each(v.Claims, netip.Addr.Compare, update)
	reads.Each(v.statusHolder, netip.Addr.Compare, update)
}

// reclaimAfter is how long a holder waits before it replaces the claim of another node. Two nodes whose views differ
// would otherwise raise the term without a pause.
const reclaimAfter = 5 * time.Second

// claimManager makes and releases the claims of this node.
type claimManager struct {
	*view
	env   *tables.Env
	holds func([]netip.Addr) bool
	rules *reads.Rules[netip.Addr]
	// held maps each address that this node has claimed since it was placed here to the latest claim.
	held   map[netip.Addr]*heldClaim
	unsent []boundary.Claim
}

// heldClaim is this node's latest claim for an address, and the state that decides when to claim it again.
type heldClaim struct {
	claim boundary.Claim
	// waiting is set once the reclaimAfter timer has started. due is set if the next check may raise the term.
	waiting, due bool
	// interrupted is set once the address was placed elsewhere. If it returns before it is released, the other node may
	// already have used it, and a new term makes that known to the neighbours.
	interrupted bool
}

func newClaimManager(env *tables.Env, v *view, holds func([]netip.Addr) bool) *claimManager {
	c := &claimManager{view: v, env: env, holds: holds, held: map[netip.Addr]*heldClaim{}}
	if state.Of(env).Claim != nil {
		c.rules = reads.Each(v.Addresses.Table, netip.Addr.Compare, c.claim)
		reads.Each(v.Claims, netip.Addr.Compare, c.release)
	}
	return c
}

func (c *claimManager) claim(ip netip.Addr) {
	me := c.Cfg.NodeName
	h := c.held[ip]
	if c.assignedNode.Get(ip) != me || !c.Addresses.Has(ip) {
		if h != nil && c.Addresses.Has(ip) && c.Claims.Get(ip).Holder == me {
			h.interrupted = true
		} else {
			delete(c.held, ip)
		}
		return
	}
	known := c.Claims.Get(ip)
	switch {
	case known.Holder == me && (h == nil || !h.interrupted):
		c.held[ip] = &heldClaim{claim: known}
	case c.conflicts.Get().isolated || !c.holds([]netip.Addr{ip}):
	case h == nil || h.due || h.interrupted:
		c.raise(ip, known)
	case !h.waiting && (known.Compare(h.claim) > 0 || known.Holder == ""):
		h.waiting = true
		c.env.Clock.AfterFunc(reclaimAfter, boundary.Background, func() {
			h.due = true
			c.rules.Requeue(ip)
		})
	}
}

// raise queues a claim for ip with a higher term than known. The term is at least the current time in milliseconds, so
// that it also beats claims that this node has not received. The exception is the first claim for an unclaimed address
// that was on the node at the start: its holder has not changed, so it gets the lowest term.
func (c *claimManager) raise(ip netip.Addr, known boundary.Claim) {
	claim := boundary.Claim{IP: ip, Holder: c.Cfg.NodeName, Term: known.Term + 1}
	if known.Holder != "" || !c.foundAtStart.Holds(ip) || c.held[ip] != nil {
		claim.Term = max(claim.Term, uint64(c.env.Clock.Now().UnixMilli()))
	}
	c.held[ip] = &heldClaim{claim: claim}
	c.unsent = append(c.unsent, claim)
}

// renew makes this node claim ip again as soon as it has fetched the connections of another holder.
func (c *claimManager) renew(ip netip.Addr) {
	if h := c.held[ip]; h != nil {
		h.due = true
		c.rules.Requeue(ip)
	}
}

func (c *claimManager) release(ip netip.Addr) {
	claim := c.Claims.Get(ip)
	me := c.Cfg.NodeName
	if claim.Holder == me && c.Synced(c.placementSources...) && c.placedOn(ip) != me {
		claim.Released = true
		c.unsent = append(c.unsent, claim)
	}
}

// send publishes the queued claims. It is called at the end of each turn of the loop.
func (c *claimManager) send() {
	if len(c.unsent) > 0 {
		state.Of(c.env).Claim(c.unsent)
		c.unsent = nil
	}
}
