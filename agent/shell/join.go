package shell

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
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

// SetPeers sets the cluster's nodes and their addresses, by node name. The first call starts joining the agents of
// those nodes. Later calls contact the new nodes, and forget the removed nodes that are not in the memberlist. It
// implements boundary.Members.
func (m *Members) SetPeers(peers map[string]netip.Addr) {
	peersByAddr := make(map[netip.Addr][]string, len(peers))
	for name, addr := range peers {
		peersByAddr[addr] = append(peersByAddr[addr], name)
	}
	m.mu.Lock()
	before := m.peers
	joined := m.joined
	m.peers = maps.Clone(peers)
	m.peersByAddr = peersByAddr
	m.forceEvent = m.forceEvent || joined
	m.detector.SetPeers(m.peers)
	for name, addr := range before {
		if now, known := peers[name]; !known && !m.members[name] {
			m.detector.Left(name)
			delete(m.incompatible, name)
			m.forget(name)
		} else if known && now != addr && !m.members[name] {
			delete(m.lastAddr, name)
		}
	}
	m.mu.Unlock()
	if before == nil {
		go m.initialJoin()
		return
	}
	for name, addr := range m.missingPeers() {
		if before[name] != addr {
			go m.contactNewPeer(name, addr)
		}
	}
	if joined {
		m.signalChange()
	}
}

// contactNewPeer contacts the agent of a node that is new or has a new address. It schedules a check of whether that
// agent can gossip with this one (checkPeer). It may also join that agent's gossip; the choice is random, so that only
// about ten agents in the cluster do so. If the node's agent is not running yet, it will join the other agents itself
// when it starts.
func (m *Members) contactNewPeer(name string, addr netip.Addr) {
	m.mu.Lock()
	turn := m.detector.IsMyTurn()
	m.mu.Unlock()
	m.schedulePeerCheck(name)
	if turn {
		m.joinPeer(addr)
	}
}

// initialJoin tries to join the agents of all other nodes for up to initialJoinTimeout, and then calls
// finishInitialJoin. It runs when this agent starts, and again whenever the primary gossip key changes.
func (m *Members) initialJoin() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for end := time.Now().Add(initialJoinTimeout); time.Now().Before(end) && !m.joinMissing(); {
			// Poll, because a peer whose agent is also starting refuses connections until it listens, and gives no
			// signal when it does.
			time.Sleep(max(minJoinRetryDelay, time.Duration(len(m.missingPeers()))*joinRetryDelayPerPeer))
		}
	}()
	select {
	case <-done:
	case <-time.After(initialJoinTimeout):
		m.checkMissingPeers() // slow joins of dead nodes may have kept joinMissing from this check
	case <-m.stop:
		return
	}
	m.runLocked(m.finishInitialJoin)
}

// finishInitialJoin sends the loop a MembersEvent with Joined set, once this agent knows which nodes are alive. The
// caller holds mu.
//
// Usually this agent has joined a ready agent, and has learned from it which nodes are alive. The event is then sent at
// once. If a starting agent has joined no ready agent, or has found agents that it cannot gossip with, the event waits
// until the failure detector has pinged the missing nodes.
func (m *Members) finishInitialJoin() {
	done := func() {
		m.joined = true
		m.forceEvent = true
		m.signalChange()
	}
	hasReadyMember := false
	for name := range m.members {
		hasReadyMember = hasReadyMember || (name != m.cfg.Node && m.readiness[name] == boundary.Ready)
	}
	if m.joined || (hasReadyMember && len(m.incompatible) == 0) {
		done()
		return
	}
	alreadySilent := m.detector.Suspected()
	m.detector.Await(done)
	for _, name := range m.detector.Suspected() {
		if _, found := slices.BinarySearch(alreadySilent, name); !found && !m.hasOlderIncompatible() {
			m.readiness[name] = boundary.Recovering
		}
	}
}

// Rejoin triggers an immediate attempt to join the agents that are missing from the memberlist, instead of waiting for
// the next periodic attempt. It does not wait for the result.
func (m *Members) Rejoin() {
	select {
	case m.rejoinRequests <- struct{}{}:
	default:
	}
}

// rejoinLoop tries to join the agents that are missing from the memberlist, until this agent stops. It does so at the
// interval MembersConfig.Rejoin, and whenever the method Rejoin is called.
func (m *Members) rejoinLoop() {
	every := m.cfg.Rejoin
	if every <= 0 {
		every = time.Minute
	}
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			m.joinMissing()
		case <-m.rejoinRequests:
			m.joinMissing()
		case <-m.stop:
			return
		}
	}
}

// joinMissing tries to join the agents of the nodes that are not in the memberlist, in random order. It reports whether
// every node is now in the memberlist, or is known to run an agent that cannot gossip with this one. A successful join
// alone is not enough, because an agent that has just begun to listen does not yet list itself as a member.
func (m *Members) joinMissing() bool {
	missing := m.missingPeers()
	if len(missing) == 0 {
		return true
	}
	names := slices.Collect(maps.Keys(missing))
	rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	m.mu.Lock()
	peers := len(m.peers)
	m.mu.Unlock()
	var answered atomic.Int32
	ended := make(chan struct{}, len(names))
	running := 0
	for _, name := range names {
		if m.stopped() || (answered.Load() >= minJoinedPeers && m.isMember(name)) {
			continue
		}
		running++
		go func() {
			if m.joinPeer(missing[name]) {
				answered.Add(1)
			}
			ended <- struct{}{}
		}()
		select {
		case <-ended:
			running--
		case <-time.After(max(minJoinStagger, time.Duration(peers)*joinStaggerPerPeer)):
		}
	}
	for range running {
		<-ended
	}
	return m.checkMissingPeers()
}

// joinPeer tries to join the gossip of the agent at the given address, and reports whether that succeeded.
func (m *Members) joinPeer(addr netip.Addr) bool {
	_, err := m.list.Join([]string{m.gossipAddress(addr)})
	if err != nil {
		m.log.V(2).Info("Failed to join gossip peer", "address", addr, "err", err)
	}
	return err == nil
}

func (m *Members) isMember(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.members[name]
}

// missingPeers returns the addresses of the cluster's nodes that are not in the memberlist, by node name.
func (m *Members) missingPeers() map[string]netip.Addr {
	m.mu.Lock()
	defer m.mu.Unlock()
	missing := map[string]netip.Addr{}
	for name, addr := range m.peers {
		if !m.members[name] {
			missing[name] = addr
		}
	}
	return missing
}
