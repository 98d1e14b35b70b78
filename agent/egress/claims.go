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

// A node claims an address from a pool once it forwards for it, and releases it once the address has left. All agents
// get the claims by gossip, and the claim with the highest term says who holds the address, with or without the API
// server. The status stands in for a missing claim: all agents may have restarted, or some are of an earlier release.

// deriveOwners keeps the tables claimed and owners.
func (v *view) deriveOwners() {
	update := func(ip netip.Addr) {
		holder := v.Claims.Get(ip).Holder
		if holder != "" && (v.Members().WithoutClaims || !v.IsAlive(holder)) {
			holder = ""
		}
		v.claimed.Put(ip, holder, holder != "")
		holder = cmp.Or(holder, v.reported.Get(ip))
		v.owners.Put(ip, holder, holder != "")
	}
	reads.Each(v.Claims, netip.Addr.Compare, update)
	reads.Each(v.reported, netip.Addr.Compare, update)
}

// reclaimAfter is how long a holder waits before it replaces the claim of another node. Two nodes whose views differ
// would otherwise raise the term without a pause.
const reclaimAfter = 5 * time.Second

// claims makes and releases the claims of this node.
type claims struct {
	*view
	env   *tables.Env
	holds func([]netip.Addr) bool
	rules *reads.Rules[netip.Addr]
	// holding has the addresses that this node has claimed since they were placed on it, with the time of the last
	// claim.
	holding map[netip.Addr]*holding
	unsent  []boundary.Claim
}

type holding struct {
	claim boundary.Claim
	// waiting is set while the timer of reclaimAfter runs, and due if the next look may raise the term.
	waiting, due bool
	// interrupted is set once the address was placed elsewhere. If it returns before its release, the other node may
	// have used it already, and a new term tells the neighbours so.
	interrupted bool
}

func newClaims(env *tables.Env, v *view, holds func([]netip.Addr) bool) *claims {
	c := &claims{view: v, env: env, holds: holds, holding: map[netip.Addr]*holding{}}
	if state.Of(env).Claim != nil {
		c.rules = reads.Each(v.Addresses.Table, netip.Addr.Compare, c.claim)
		reads.Each(v.Claims, netip.Addr.Compare, c.release)
	}
	return c
}

func (c *claims) claim(ip netip.Addr) {
	me := c.Cfg.NodeName
	h := c.holding[ip]
	if c.nodes.Get(ip) != me || !c.Addresses.Has(ip) {
		if h != nil && c.Addresses.Has(ip) && c.Claims.Get(ip).Holder == me {
			h.interrupted = true
		} else {
			delete(c.holding, ip)
		}
		return
	}
	known := c.Claims.Get(ip)
	switch {
	case known.Holder == me && (h == nil || !h.interrupted):
		c.holding[ip] = &holding{claim: known}
	case c.rivalry.Get().isolated || !c.holds([]netip.Addr{ip}):
	case h == nil || h.due || h.interrupted:
		c.raise(ip, known)
	case !h.waiting && (known.Compare(h.claim) > 0 || known.Holder == ""):
		h.waiting = true
		c.env.Clock.AfterFunc(reclaimAfter, boundary.Background, func() {
			h.due = true
			c.rules.Again(ip)
		})
	}
}

// raise claims an address. The term is at least the time, so that it also beats a claim that this node has not heard
// of. An address that was on the node at the start has not changed its holder, and gets the lowest term.
func (c *claims) raise(ip netip.Addr, known boundary.Claim) {
	claim := boundary.Claim{IP: ip, Holder: c.Cfg.NodeName, Term: known.Term + 1}
	if known.Holder != "" || !c.found.Holds(ip) || c.holding[ip] != nil {
		claim.Term = max(claim.Term, uint64(c.env.Clock.Now().UnixMilli()))
	}
	c.holding[ip] = &holding{claim: claim}
	c.unsent = append(c.unsent, claim)
}

// renew has an address claimed again as soon as this node has the connections of another holder.
func (c *claims) renew(ip netip.Addr) {
	if h := c.holding[ip]; h != nil {
		h.due = true
		c.rules.Again(ip)
	}
}

func (c *claims) release(ip netip.Addr) {
	claim := c.Claims.Get(ip)
	me := c.Cfg.NodeName
	if claim.Holder == me && c.Synced(c.placeAfter...) && c.placedOn(ip) != me {
		claim.Released = true
		c.unsent = append(c.unsent, claim)
	}
}

// send is called at the end of each turn.
func (c *claims) send() {
	if len(c.unsent) > 0 {
		state.Of(c.env).Claim(c.unsent)
		c.unsent = nil
	}
}
