package membership

import (
	"net/netip"
	"slices"
	"time"
)

// An incompatible peer is another node's agent that runs, but cannot join this agent's memberlist. It has another
// gossip key, or has no key yet. Such an agent must not be treated as dead, because it keeps its addresses and may take
// further ones. It runs the same check, so each agent treats the other as alive. No claims pass between them, so they
// learn from the statuses which addresses the other holds. If it stops answering, it is suspected like any member.
//
// Only an Identify request to the Node's address makes a peer incompatible. Incoming traffic can only trigger that
// request.

// incompatibility describes one uninterrupted period in which a peer is incompatible.
type incompatibility struct {
	addr  netip.Addr
	since time.Time
	// isReported is set once the peer was in Output.MustReport.
	isReported bool
	// hadMetadataAt is when the peer's answer last had metadata, or else the start of the period.
	hadMetadataAt time.Time
}

const (
	minGreetInterval     = 500 * time.Millisecond // between two checks of the same incompatible peer
	greetIntervalPerPeer = 20 * time.Millisecond  // per incompatible peer, if that gives a longer interval
	// checkDelay gives a peer time to become a member before it is checked.
	checkDelay = 100 * time.Millisecond
	// greetingReportDelay is how long an incompatible peer stays out of Output.MustReport. Healthy agents are
	// incompatible for a moment after a stall, and in a new cluster until kubelet has delivered the first gossip key.
	greetingReportDelay = 2 * time.Minute
	// olderAfter is how long a peer must answer without metadata until it counts as older. The answer of a current
	// agent lacks it only if the connection breaks, or while that agent stops.
	olderAfter = 5 * time.Second
)

// Contacted reports an incoming gossip connection. Each Node with the source address from is checked, unless its agent
// is already known to be running.
func (g *Gossip) Contacted(now time.Time, from netip.Addr) {
	g.now = now
	for _, name := range slices.Sorted(slices.Values(g.nodesByAddr[from])) {
		if !g.IsMember(name) && (g.peers[name].incompatible == nil || g.detector.IsWatched(name)) {
			g.scheduleCheck(name)
		}
	}
}

// scheduleCheck checks the named node after checkDelay, unless the node has become a member or has left the cluster by
// then. It does nothing if such a check is already scheduled or running.
func (g *Gossip) scheduleCheck(name string) {
	if g.peers[name].isCheckScheduled {
		return
	}
	g.updatePeer(name, func(p *peer) { p.isCheckScheduled = true })
	finish := func() { g.updatePeer(name, func(p *peer) { p.isCheckScheduled = false }) }
	g.after(checkDelay, func() {
		if addr, isNode := g.nodes[name]; isNode && !g.IsMember(name) {
			g.check(Target{name, addr}, finish)
		} else {
			finish()
		}
	})
}

// checkNonMembers checks all Nodes that are not members, in parallel. It then calls done, with true if every Node is a
// member or an incompatible peer.
func (g *Gossip) checkNonMembers(done func(hasFoundAll bool)) {
	pending := 1
	finish := func() {
		pending--
		if pending == 0 {
			isAbsent := func(t Target) bool { return g.peers[t.Node].incompatible == nil }
			done(!slices.ContainsFunc(g.nonMembersOf(g.nodes), isAbsent))
		}
	}
	for _, to := range g.nonMembersOf(g.nodes) {
		pending++
		g.check(to, finish)
	}
	finish()
}

// check finds out whether the target is an incompatible peer, records the result, and then calls done.
func (g *Gossip) check(to Target, done func()) {
	g.request(Identify, to, func(result Result) {
		switch p := g.peers[to.Node]; {
		case p.isMember || !g.isNode(to.Node): // The result is out of date.
		case p.hasLeft && result.Metadata == "": // The agent is still shutting down.
		case result.OK:
			g.recordIncompatible(to, result)
		case p.incompatible != nil:
			g.detector.Lost(to.Node)
		}
		done()
	})
}

// recordIncompatible records that the target's agent has answered an Identify request as an incompatible peer.
func (g *Gossip) recordIncompatible(to Target, result Result) {
	p := g.peers[to.Node]
	isNews := p.incompatible == nil || g.detector.IsWatched(to.Node)
	if p.incompatible == nil {
		p.incompatible = &incompatibility{since: g.now, hadMetadataAt: g.now}
	}
	period := p.incompatible
	period.addr = to.Addr
	p.lastAddr = to.Addr
	if result.Metadata != "" {
		period.hadMetadataAt = g.now
	}
	if result.Metadata != "" || g.now.Sub(period.hadMetadataAt) >= olderAfter {
		p.readMetadata(result.Metadata)
	}
	g.setPeer(to.Node, p)
	g.detector.Heard(to.Node)
	g.markChanged()

	if !period.isReported && g.now.Sub(period.since) >= greetingReportDelay {
		period.isReported = true
		g.output.MustReport = append(g.output.MustReport, to.Node)
	}
	if isNews {
		g.output.Identified = append(g.output.Identified, to.Node)
	}
	if !g.isWatchingIncompatible {
		g.watchIncompatiblePeers()
	}
}

// watchIncompatiblePeers checks all incompatible peers periodically, for as long as there are any. It also tries to
// join them, because their keys may match by now.
func (g *Gossip) watchIncompatiblePeers() {
	names := g.incompatiblePeers()
	g.isWatchingIncompatible = len(names) > 0
	if len(names) == 0 {
		return
	}
	for _, name := range names {
		g.detector.MaybeJoin(name)
		g.check(Target{name, g.peers[name].incompatible.addr}, func() {})
	}
	g.after(max(minGreetInterval, time.Duration(len(names))*greetIntervalPerPeer), g.watchIncompatiblePeers)
}

func (g *Gossip) incompatiblePeers() []string {
	return g.peersWhere(func(p peer) bool { return p.incompatible != nil })
}
