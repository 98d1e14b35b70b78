package membership

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// peer is the record that a Gossip keeps of one node, which may be its own. The zero value is a node about which
// nothing is known. The record outlasts the membership, because a node whose agent is silent may still count as alive.
type peer struct {
	// isMember is set while the node is in the memberlist. A member is never incompatible.
	isMember bool
	// hasLeft is set if the node's agent has left the memberlist on purpose, and has not joined again.
	hasLeft bool
	// incompatible is set for a Node whose agent runs but cannot be a member, until the node is declared dead.
	incompatible *incompatibility
	// lastAddr is where the node's agent last answered.
	lastAddr netip.Addr

	// isOlder is set if the node's agent has a protocol level before this agent's.
	isOlder bool
	// readiness is the last one that the node has advertised, if hasReadiness is set.
	readiness    boundary.Readiness
	hasReadiness bool

	// held is set while claims of the node wait for it to become a member.
	held *heldClaims
	// isCheckScheduled is set from scheduleCheck until the end of that check.
	isCheckScheduled bool
}

// setPeer replaces the record of the named node. It deletes an empty record.
func (g *Gossip) setPeer(name string, p peer) {
	if g.peers[name].isMember {
		g.numMembers--
	}
	if p.isMember {
		g.numMembers++
	}
	if p == (peer{}) {
		delete(g.peers, name)
	} else {
		g.peers[name] = p
	}
}

// updatePeer applies change to the record of the named node.
func (g *Gossip) updatePeer(name string, change func(*peer)) {
	p := g.peers[name]
	change(&p)
	g.setPeer(name, p)
}

// SetPeers sets the cluster's Nodes and their addresses, by name. The first call starts the initial join. Later calls
// contact the new Nodes, and forget the removed Nodes that are not members.
func (g *Gossip) SetPeers(now time.Time, nodes map[string]netip.Addr) {
	g.now = now
	before := g.nodes
	g.nodes = maps.Clone(nodes)
	g.nodesByAddr = make(map[netip.Addr][]string, len(nodes))
	for name, addr := range nodes { //determinism:ignore Contacted sorts the names, and other readers ignore the order
		g.nodesByAddr[addr] = append(g.nodesByAddr[addr], name)
	}
	g.detector.SetPeers(g.nodes)
	if g.hasJoined {
		g.mustRepeatEvent = true
		g.markChanged()
	}
	if before == nil {
		g.initialJoin()
		return
	}
	for _, was := range g.nonMembersOf(before) {
		switch addr, isNode := nodes[was.Node]; {
		case !isNode:
			g.detector.Left(was.Node)
			g.forget(was.Node)
		case addr != was.Addr:
			g.updatePeer(was.Node, func(p *peer) { p.lastAddr = netip.Addr{} })
		}
	}
	for _, to := range g.nonMembersOf(nodes) {
		if before[to.Node] != to.Addr {
			g.contactNewNode(to)
		}
	}
}

// MemberAlive records that the named node has joined the memberlist, or has advertised new metadata. The latter also
// happens if another release replaces the node's agent before any member notices that the agent was down.
func (g *Gossip) MemberAlive(now time.Time, name string, addr netip.Addr, metadata Metadata) {
	g.now = now
	g.recordMetadata(name, metadata)
	g.updatePeer(name, func(p *peer) {
		p.isMember = true
		p.hasLeft = false
		p.incompatible = nil
		p.lastAddr = addr
	})
	g.detector.Heard(name)
	g.releaseHeldClaims(name)
}

// MemberGone records that the named node is no longer in the memberlist. If its last metadata is Leaving, the node has
// left on purpose. Otherwise its agent has stopped responding.
func (g *Gossip) MemberGone(now time.Time, name string, metadata Metadata) {
	g.now = now
	g.recordMetadata(name, metadata)
	g.updatePeer(name, func(p *peer) {
		p.isMember = false
		p.hasLeft = metadata == Leaving
	})
	if metadata != Leaving {
		g.detector.Lost(name)
		g.scheduleCheck(name) // Its agent may run with another key now.
		return
	}
	g.detector.Left(name)
	if !g.isNode(name) && name != g.cfg.Node {
		g.forget(name) // The Node was deleted while its agent was still a member.
	}
}

// recordDeath is called when the failure detector stops counting the named node as alive.
func (g *Gossip) recordDeath(name string) {
	g.updatePeer(name, func(p *peer) { p.incompatible = nil })
	if !g.isNode(name) {
		g.forget(name)
	}
}

// forget deletes the metadata, the address and the claims of a node that has left both the cluster and the gossip.
func (g *Gossip) forget(name string) {
	p := g.peers[name]
	if p.held != nil {
		p.held.timeout.stop()
	}
	// These fields remain, because memberlist or a running check has yet to clear them.
	g.setPeer(name, peer{isMember: p.isMember, isCheckScheduled: p.isCheckScheduled})
	g.claims.Forget(name)
}

// IsMember reports whether the named node is in the memberlist.
func (g *Gossip) IsMember(name string) bool { return g.peers[name].isMember }

// NumMembers returns the size of the memberlist.
func (g *Gossip) NumMembers() int { return g.numMembers }

// NodeAddress returns the address of the named Node, according to SetPeers.
func (g *Gossip) NodeAddress(name string) (addr netip.Addr, isNode bool) {
	addr, isNode = g.nodes[name]
	return addr, isNode
}

func (g *Gossip) isNode(name string) bool {
	_, found := g.nodes[name]
	return found
}

// lastAddressOf returns the address at which the named node's agent last answered, or else the address of its Node.
func (g *Gossip) lastAddressOf(name string) netip.Addr {
	if addr := g.peers[name].lastAddr; addr.IsValid() {
		return addr
	}
	return g.nodes[name]
}

// peersWhere returns the sorted names of the records for which matches returns true.
func (g *Gossip) peersWhere(matches func(peer) bool) (names []string) {
	for name, p := range g.peers { //determinism:ignore matches changes nothing, and the names are sorted
		if matches(p) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// otherNodesWhere is like peersWhere, but returns only Nodes other than this one, with their addresses.
func (g *Gossip) otherNodesWhere(matches func(peer) bool) (targets []Target) {
	for _, name := range g.peersWhere(matches) {
		if addr, isNode := g.nodes[name]; isNode && name != g.cfg.Node {
			targets = append(targets, Target{name, addr})
		}
	}
	return targets
}

// nonMembersOf returns those of the given nodes that are not in the memberlist, sorted by name.
func (g *Gossip) nonMembersOf(nodes map[string]netip.Addr) (targets []Target) {
	var names []string
	for name := range nodes {
		if !g.peers[name].isMember {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	for _, name := range names {
		targets = append(targets, Target{name, nodes[name]})
	}
	return targets
}

// sample returns up to size of the given targets, in random order. It reorders the argument.
func (g *Gossip) sample(targets []Target, size int) []Target {
	size = min(size, len(targets))
	for i := range size {
		j := i + g.cfg.Random(len(targets)-i)
		targets[i], targets[j] = targets[j], targets[i]
	}
	return targets[:size]
}
