package membership

import (
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Joining a peer exchanges the state of all members with it, which is expensive. A starting agent therefore joins a few
// peers, and after that only the peers that are still not members. Likewise, only a few of the running agents contact a
// new Node.

// The timing of joins to the other agents' gossip.
//
// initialJoinTimeout bounds how long a starting agent tries to join the other agents, before it proceeds with those
// that it has found. It allows for two delays. memberlist takes 2 s to give up on a node that is off. An agent that is
// also being replaced refuses the connection at once, but is up a moment later.
const (
	initialJoinTimeout    = 3 * time.Second
	minJoinRetryDelay     = 100 * time.Millisecond // between two rounds of joins
	joinRetryDelayPerPeer = 2 * time.Millisecond   // per missing peer, if that gives a longer delay
	minJoinStagger        = 100 * time.Millisecond // wait for a slow join before starting the next in parallel
	joinStaggerPerPeer    = 200 * time.Microsecond // per peer, if that gives a longer wait: the state is larger
	// minJoinedPeers is how many peers are joined even if they have become members meanwhile. The first may report that
	// this node was declared dead, and the others then receive the refutation.
	minJoinedPeers = 3
)

// KeyChanged repeats the initial join, because this agent now encrypts with another key.
func (g *Gossip) KeyChanged(now time.Time) {
	g.now = now
	if g.nodes != nil { // Otherwise the first SetPeers starts the join.
		g.initialJoin()
	}
}

// initialJoin tries to join the agents of all other Nodes for up to initialJoinTimeout, and then calls
// finishInitialJoin.
func (g *Gossip) initialJoin() {
	timeout := g.after(initialJoinTimeout, func() {
		// Slow joins of dead nodes may have kept the current round from this check.
		g.checkNonMembers(func(bool) { g.finishInitialJoin() })
	})
	g.joinUntil(timeout)
}

// joinUntil repeats rounds of joins while the timer timeout is pending. If a round finds all agents or an informant in
// time, joinUntil stops that timer and calls finishInitialJoin.
func (g *Gossip) joinUntil(timeout *timer) {
	if !timeout.isPending() {
		return
	}
	g.startRound(func(hasFoundAll bool) {
		switch {
		case !timeout.isPending():
		case hasFoundAll && len(g.membersToJoin()) == 0, g.hasInformant():
			timeout.stop()
			g.finishInitialJoin()
		default:
			// Poll, because an agent that is also starting refuses connections, and gives no signal when it listens.
			delay := max(minJoinRetryDelay, time.Duration(len(g.nonMembersOf(g.nodes)))*joinRetryDelayPerPeer)
			g.after(delay, func() { g.joinUntil(timeout) })
		}
	})
}

// membersToJoin returns the other members until a join has succeeded, and then none. Gossip packets can make an agent a
// member before any exchange with it, but only an exchange brings the claims that have already spread.
func (g *Gossip) membersToJoin() []Target {
	if g.hasExchanged {
		return nil
	}
	return g.otherNodesWhere(func(p peer) bool { return p.isMember })
}

// hasInformant reports whether this starting agent has a ready member that sends its silent nodes in an exchange. That
// member knows which of the missing agents are only being replaced, so this agent need not wait for them. A failover
// would otherwise stall for initialJoinTimeout on each node whose agent starts while the dead node is still missing.
func (g *Gossip) hasInformant() bool {
	if g.hasJoined || !g.hasExchanged {
		return false
	}
	ready := g.peersWhere(func(p peer) bool { return p.isMember && p.assumedReadiness() == boundary.Ready })
	return slices.ContainsFunc(ready, func(name string) bool { return name != g.cfg.Node })
}

// finishInitialJoin causes an event with Joined set, once this agent knows which nodes are alive.
//
// Usually this agent has joined a ready agent, and has learned from it which nodes are alive. The event is then due at
// once. If a starting agent has joined no ready agent, or has found agents that it cannot gossip with, the event waits
// until the failure detector has pinged the missing nodes.
func (g *Gossip) finishInitialJoin() {
	done := func() {
		g.hasJoined = true
		g.mustRepeatEvent = true
		g.markChanged()
	}
	ready := g.peersWhere(func(p peer) bool { return p.isMember && p.assumedReadiness() == boundary.Ready })
	hasReadyMember := slices.ContainsFunc(ready, func(name string) bool { return name != g.cfg.Node })
	if g.hasJoined || (hasReadyMember && len(g.incompatiblePeers()) == 0) {
		done()
		return
	}
	alreadySilent := g.detector.Suspected()
	g.detector.Await(done)
	for _, name := range g.detector.Suspected() {
		if _, found := slices.BinarySearch(alreadySilent, name); !found {
			g.updatePeer(name, func(p *peer) { p.setReadiness(boundary.Recovering) })
		}
	}
}

// contactNewNode checks the agent of a Node that is new or has a new address. About ten agents in the cluster also join
// that agent. If it is not running yet, it will join the other agents itself when it starts.
func (g *Gossip) contactNewNode(to Target) {
	g.scheduleCheck(to.Node)
	if g.detector.IsMyTurn() {
		g.request(Join, to, func(Result) {})
	}
}

// rejoinState keeps the rounds of Rejoin from overlapping.
type rejoinState struct {
	isRunning bool
	// isQueued is set if another round starts when the running round ends.
	isQueued bool
}

// scheduleRejoin calls Rejoin at the interval Config.Rejoin.
func (g *Gossip) scheduleRejoin() {
	g.after(g.cfg.Rejoin, func() {
		g.scheduleRejoin()
		g.Rejoin(g.now)
	})
}

// Rejoin tries to join the Nodes that are not members, without waiting for the next periodic attempt.
func (g *Gossip) Rejoin(now time.Time) {
	g.now = now
	if g.rejoin.isRunning {
		g.rejoin.isQueued = true
		return
	}
	g.rejoin.isRunning = true
	g.startRound(func(bool) {
		isQueued := g.rejoin.isQueued
		g.rejoin = rejoinState{}
		if isQueued {
			g.Rejoin(g.now)
		}
	})
}

// joinRound is one attempt to join the Nodes that startRound has chosen.
type joinRound struct {
	// waiting has the Nodes that have not been tried yet.
	waiting []Target
	// running and succeeded count the Join requests.
	running, succeeded int
	// stagger starts the next join if no running join ends within staggerDelay.
	stagger      *timer
	staggerDelay time.Duration
	// done is nil once the round has ended.
	done func(hasFoundAll bool)
}

// startRound tries to join the Nodes that are not members and those of membersToJoin, in random order. It then passes
// done to checkNonMembers. A successful join alone does not show that an agent was found, because an agent that has
// just begun to listen does not yet list itself as a member.
func (g *Gossip) startRound(done func(hasFoundAll bool)) {
	targets := append(g.nonMembersOf(g.nodes), g.membersToJoin()...)
	g.continueRound(&joinRound{
		waiting:      g.sample(targets, len(targets)),
		staggerDelay: max(minJoinStagger, time.Duration(len(g.nodes))*joinStaggerPerPeer),
		done:         done,
	})
}

// continueRound starts the next join of the round r, or ends the round if all its joins have ended. With an informant,
// the round does not wait for slow joins, which are usually those of dead nodes.
func (g *Gossip) continueRound(r *joinRound) {
	r.stagger.stop()
	for len(r.waiting) > 0 {
		to := r.waiting[0]
		r.waiting = r.waiting[1:]
		if r.succeeded >= minJoinedPeers && g.IsMember(to.Node) {
			continue
		}
		r.running++
		g.request(Join, to, func(result Result) {
			r.running--
			if result.OK {
				r.succeeded++
				g.hasExchanged = true
			}
			g.continueRound(r)
		})
		r.stagger = g.after(r.staggerDelay, func() { g.continueRound(r) })
		return
	}
	if r.done != nil && (r.running == 0 || g.hasInformant()) {
		done := r.done
		r.done = nil
		g.checkNonMembers(done)
	}
}
