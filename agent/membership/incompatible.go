package membership

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// An incompatible peer is another node's agent that runs, but cannot join this agent's memberlist. It has another
// gossip key, has no key yet, or gossips in clear text. Such an agent must not be treated as dead, because it keeps its
// addresses and may take further ones. If it stops answering, it is suspected like any member, and keeps its kind
// meanwhile.
//
// Only an Identify request to the Node's address makes a peer incompatible. Incoming traffic can only trigger that
// request.

// PeerKind is the reason why another node's agent cannot join this agent's memberlist.
type PeerKind int

const (
	// NotIncompatible is an agent that is down, or that can be a member.
	NotIncompatible PeerKind = iota
	// GreetingPeer is an agent that runs the same check, so each agent treats the other as alive. No claims pass
	// between them, so they learn from the statuses which addresses the other holds.
	GreetingPeer
	// CleartextPeer is an agent that can be joined only in clear text. This agent treats it as alive, and answers its
	// probes so that it treats this node as alive too.
	CleartextPeer
	// LegacyKeyPeer is an agent of an earlier release with another key. It never treats this node as alive, so this
	// node leaves all addresses from pools to such peers.
	LegacyKeyPeer
)

// IncompatiblePeer names an incompatible peer in an Output.
type IncompatiblePeer struct {
	Node string
	Kind PeerKind
}

// incompatibility describes one uninterrupted period in which a peer is incompatible.
type incompatibility struct {
	addr netip.Addr
	kind PeerKind
	// since is when the peer got its kind. isReported is set once that kind was in Output.MustReport.
	since      time.Time
	isReported bool
	// hasMetadata is set if the peer's greeting has its protocol level and its readiness.
	hasMetadata bool
	// isLasting is set once the peer has been incompatible for incompatibleGrace.
	isLasting bool
}

const (
	minGreetInterval     = 500 * time.Millisecond // between two checks of the same incompatible peer
	greetIntervalPerPeer = 20 * time.Millisecond  // per incompatible peer, if that gives a longer interval
	// checkDelay gives a peer time to become a member before it is checked.
	checkDelay = 100 * time.Millisecond
	// greetingReportDelay is how long a GreetingPeer stays out of Output.MustReport. Healthy agents have that kind for
	// a moment after a stall, and in a new cluster until kubelet has delivered the first gossip key.
	greetingReportDelay = 2 * time.Minute
	// incompatibleGrace is how long this agent goes on using a peer's last advertised readiness after finding that it
	// cannot gossip with the peer. A stall or a slow join can cause that for a moment. Without a known readiness, the
	// peer would be treated as an old release, and addresses could move to other nodes.
	incompatibleGrace = 3 * time.Second
)

func (p peer) kind() PeerKind {
	if p.incompatible == nil {
		return NotIncompatible
	}
	return p.incompatible.kind
}

// Contacted reports an incoming gossip connection. Each Node with the source address from is checked, unless its agent
// is already known to be running.
func (g *Gossip) Contacted(now time.Time, from netip.Addr) {
	g.now = now
	for _, name := range slices.Sorted(slices.Values(g.nodesByAddr[from])) {
		if !g.IsMember(name) && g.RespondingKind(name) == NotIncompatible {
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
		case result.Kind != NotIncompatible:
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
	previousKind := p.kind()
	wasSilent := g.detector.IsWatched(to.Node)
	if p.incompatible == nil {
		p.incompatible = &incompatibility{}
	}
	period := p.incompatible
	if result.Kind != previousKind {
		*period = incompatibility{kind: result.Kind, since: g.now, isLasting: period.isLasting}
	}
	period.addr = to.Addr
	period.hasMetadata = result.Metadata.hasReadiness()
	p.lastAddr = to.Addr
	p.isLevelless = false
	if period.hasMetadata {
		p.readMetadata(result.Metadata)
		g.markChanged()
	}
	if !p.hasReadiness && result.Kind == GreetingPeer && previousKind == NotIncompatible && g.hasJoined {
		p.setReadiness(boundary.Recovering) // It is probably about to join.
	}
	g.setPeer(to.Node, p)
	g.detector.Heard(to.Node)

	found := IncompatiblePeer{to.Node, result.Kind}
	if !period.isReported && (result.Kind != GreetingPeer || g.now.Sub(period.since) >= greetingReportDelay) {
		period.isReported = true
		g.output.MustReport = append(g.output.MustReport, found)
	}
	if result.Kind != previousKind || wasSilent {
		g.output.Identified = append(g.output.Identified, found)
		g.after(incompatibleGrace, func() { g.markLasting(to.Node, period) })
		g.markChanged()
	}
	if !g.isWatchingIncompatible {
		g.watchIncompatiblePeers()
	}
}

// markLasting sets period.isLasting, unless that period of the named node has ended. It also deletes the node's stored
// readiness, unless the node reports its readiness in its greeting.
func (g *Gossip) markLasting(name string, period *incompatibility) {
	if g.peers[name].incompatible != period {
		return
	}
	period.isLasting = true
	if !period.hasMetadata {
		g.updatePeer(name, (*peer).forgetReadiness)
	}
	g.markChanged()
}

// watchIncompatiblePeers checks all incompatible peers periodically, for as long as there are any. It also tries to
// join those of the kind GreetingPeer, because their keys may match by now.
func (g *Gossip) watchIncompatiblePeers() {
	names := g.incompatiblePeers()
	g.isWatchingIncompatible = len(names) > 0
	if len(names) == 0 {
		return
	}
	for _, name := range names {
		period := g.peers[name].incompatible
		if period.kind == GreetingPeer {
			g.detector.MaybeJoin(name)
		}
		g.check(Target{name, period.addr}, func() {})
	}
	g.after(max(minGreetInterval, time.Duration(len(names))*greetIntervalPerPeer), g.watchIncompatiblePeers)
}

// RespondingKind returns the kind of the named peer, or NotIncompatible if the peer has stopped answering.
func (g *Gossip) RespondingKind(name string) PeerKind {
	if g.detector.IsWatched(name) {
		return NotIncompatible
	}
	return g.peers[name].kind()
}

// IsCleartextPeer reports whether addr belongs to a Node whose agent has been found to gossip in clear text there.
func (g *Gossip) IsCleartextPeer(addr netip.Addr) bool {
	return slices.ContainsFunc(g.nodesByAddr[addr], func(name string) bool {
		p := g.peers[name]
		return p.kind() == CleartextPeer && p.incompatible.addr == addr
	})
}

func (g *Gossip) incompatiblePeers() []string {
	return g.peersWhere(func(p peer) bool { return p.incompatible != nil })
}

func (g *Gossip) peersOfKind(kind PeerKind) []string {
	return g.peersWhere(func(p peer) bool { return p.kind() == kind })
}

// hasOlderIncompatible reports whether any incompatible peer runs an earlier release, which sends no metadata in its
// greeting.
func (g *Gossip) hasOlderIncompatible() bool {
	return len(g.peersWhere(func(p peer) bool { return p.incompatible != nil && !p.incompatible.hasMetadata })) > 0
}
