package membership

import (
	"time"

	"towtank/agent/boundary"
)

// This file decides when a claim takes effect, and to whom it is passed on.

// ClaimsPerMessage is the maximum number of claims in one gossip message. It keeps the message within one UDP packet if
// node names have a usual length.
const ClaimsPerMessage = 6

const (
	// repeatDelay is how long claims are collected for repeatClaims. It limits the rate of connections, and gives the
	// gossip time to tell the other agents that the holder is ready.
	repeatDelay = time.Second
	// maxRepeatRecipients covers all members of a cluster with fewer than ten nodes. In larger clusters, memberlist
	// sends at least twice as many copies of each gossip message, which is enough to reach the remaining members.
	maxRepeatRecipients = 8
	// maxClaimDelay is how long a claim waits for its holder to become a member.
	maxClaimDelay = 3 * time.Second
)

// Claim records that this node holds or has released addresses from pools, and spreads the claims that are new.
func (g *Gossip) Claim(now time.Time, claims []boundary.Claim) {
	g.now = now
	news := g.claims.Own(claims, now)
	if len(news) == 0 {
		return
	}
	g.broadcast(news)
	if len(g.recentClaims) == 0 {
		g.after(repeatDelay, g.repeatClaims)
	}
	g.recentClaims = append(g.recentClaims, news...)
}

// broadcast passes changed claims on to the agent's loop and to the other agents.
func (g *Gossip) broadcast(news []boundary.Claim) {
	if len(news) > 0 {
		g.output.Broadcast = append(g.output.Broadcast, news...)
		g.markChanged()
		g.checkSwitchesOf(news)
	}
}

// checkSwitchesOf makes the failure detector learn whether the holders of the claims reply through their switches.
func (g *Gossip) checkSwitchesOf(claims []boundary.Claim) {
	for _, claim := range claims {
		g.detector.CheckSwitch(claim.Holder)
	}
}

// repeatClaims sends this node's recent claims reliably to other members, unless one gossip message can hold them. A
// member of a small cluster could otherwise miss one of many messages until the next full state exchange.
func (g *Gossip) repeatClaims() {
	claims := g.recentClaims
	g.recentClaims = nil
	if len(claims) <= ClaimsPerMessage {
		return
	}
	members := g.otherNodesWhere(func(p peer) bool { return p.isMember })
	for _, to := range g.sample(members, maxRepeatRecipients) {
		g.output.Repeats = append(g.output.Repeats, Repeat{To: to, Claims: claims})
	}
}

// ReceiveClaims merges the claims that another agent has sent, apart from those that must wait for their holders.
func (g *Gossip) ReceiveClaims(now time.Time, claims []boundary.Claim) {
	g.now = now
	var timely []boundary.Claim
	for _, claim := range claims {
		if g.isEarly(claim) {
			g.holdBack(claim)
		} else {
			timely = append(timely, claim)
		}
	}
	g.broadcast(g.claims.Merge(timely, now))
}

// isEarly reports whether the claim is new, and comes from a node that does not count as alive.
//
// When a partition ends, claims cross it with the first exchange. Their holders become members only later, once they
// have refuted their deaths. In between, this agent would see the claim of a dead node, and would override it.
func (g *Gossip) isEarly(claim boundary.Claim) bool {
	if !g.hasJoined || g.detector.IsIsolated() {
		return false // The agent waits for this exchange, and must know all claims before it acts.
	}
	holder := g.peers[claim.Holder]
	isAlive := holder.isMember || holder.incompatible != nil || g.detector.isSuspected(claim.Holder)
	isWithdrawal := claim.Released || claim.Grade == boundary.GradeVacant
	return !isAlive && !isWithdrawal && g.claims.IsNew(claim)
}

// heldClaims has the claims that wait for their holder to become a member.
type heldClaims struct {
	claims []boundary.Claim
	// timeout ends the wait, maxClaimDelay after the first of the claims has arrived.
	timeout *timer
}

// holdBack sets the claim aside until releaseHeldClaims.
func (g *Gossip) holdBack(claim boundary.Claim) {
	g.updatePeer(claim.Holder, func(p *peer) {
		if p.held == nil {
			p.held = &heldClaims{timeout: g.after(maxClaimDelay, func() { g.releaseHeldClaims(claim.Holder) })}
		}
		p.held.claims = append(p.held.claims, claim)
	})
}

// releaseHeldClaims merges the claims of the given holder that holdBack has set aside.
func (g *Gossip) releaseHeldClaims(holder string) {
	held := g.peers[holder].held
	if held == nil {
		return
	}
	held.timeout.stop() // It would cut short the wait of the holder's next claims.
	g.updatePeer(holder, func(p *peer) { p.held = nil })
	g.broadcast(g.claims.Merge(held.claims, g.now))
}
