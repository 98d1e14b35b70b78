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

// deriveHolders registers the rules that track which node holds each Egress IP. The table claimHolder has the live node
// that claims the address by gossip. The table observedHolder has the same node, or else the node that an Egress status
// names.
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

// reclaimAfter is how long a node that holds an Egress IP waits before it overrides another node's gossip claim to that
// address. Without the wait, two nodes that disagree would override each other in a tight loop.
const reclaimAfter = 5 * time.Second

// claimManager makes and releases this node's claims. A claim is a gossip message that says which node holds an Egress
// IP from a pool.
type claimManager struct {
	*view
	env   *tables.Env
	holds func([]netip.Addr) bool
	rules *reads.Rules[netip.Addr]
	// held maps each address that this node has claimed since it was placed here to the latest claim.
	held   map[netip.Addr]*heldClaim
	unsent []boundary.Claim
}

// heldClaim is this node's latest gossip claim that it holds an Egress IP. It also has the state that decides when to
// claim the address again.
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

// raise queues a gossip claim that this node holds the address ip. A claim has a version number, called its term, and
// the highest term wins. The new term exceeds the term of knownClaim. Normally it is also at least the current time in
// milliseconds, to beat claims that this node has not received.
//
// The time is not used for the first claim to an unclaimed address that was on this node when the agent started. Such
// an address has not moved, so its claim should lose against any other node's newer claim.
func (c *claimManager) raise(ip netip.Addr, knownClaim boundary.Claim) {
	claim := boundary.Claim{IP: ip, Holder: c.Cfg.NodeName, Term: knownClaim.Term + 1}
	if knownClaim.Holder != "" || !c.foundAtStart.Holds(ip) || c.held[ip] != nil {
		claim.Term = max(claim.Term, uint64(c.env.Clock.Now().UnixMilli()))
	}
	c.held[ip] = &heldClaim{claim: claim}
	c.unsent = append(c.unsent, claim)
}

// renew makes this node gossip again that it holds the address ip, if another node's gossip claim has replaced this
// node's. The new claim waits until the connections of the address are copied from the other node. renew does nothing
// if this node has not claimed the address.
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

// send passes this node's queued claims to Egress IPs to the gossip layer. It is called at the end of each iteration of
// the agent's event loop.
func (c *claimManager) send() {
	if len(c.unsent) > 0 {
		state.Of(c.env).Claim(c.unsent)
		c.unsent = nil
	}
}
