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

// To join a peer is to exchange the state of all members with it. So an agent that starts joins a few, and then only
// those of whom these did not tell; and of the agents that run, only a few turn to a new Node.

// initialJoinTimeout bounds how long the peers are tried before this node goes by what it knows: each that is off takes
// memberlist 2 s, and one whose agent is being replaced, too, refuses at once and is there a moment later.
const (
	initialJoinTimeout    = 3 * time.Second
	minJoinRetryDelay     = 100 * time.Millisecond // between two rounds, if few are missing
	joinRetryDelayPerPeer = 2 * time.Millisecond   // for each one, if many are
	minJoinStagger        = 100 * time.Millisecond // until the next peer is tried beside one that takes long
	joinStaggerPerPeer    = 200 * time.Microsecond // for each peer, if there are many: their state takes time, too
	// minJoinedPeers peers are joined though they are members by then: the first may tell this node that it was declared
	// dead, the others hear the refutation.
	minJoinedPeers = 3
)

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

// contactNewPeer tries a new peer. If its agent does not run yet, that will try this node.
func (m *Members) contactNewPeer(name string, addr netip.Addr) {
	m.mu.Lock()
	turn := m.detector.IsMyTurn()
	m.mu.Unlock()
	m.schedulePeerCheck(name)
	if turn {
		m.joinPeer(addr)
	}
}

// initialJoin joins the peers, and tells who is alive.
func (m *Members) initialJoin() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for end := time.Now().Add(initialJoinTimeout); time.Now().Before(end) && !m.joinMissing(); {
			// Sleep and try again: a peer whose agent starts at the same time refuses until it listens, and cannot say
			// when.
			time.Sleep(max(minJoinRetryDelay, time.Duration(len(m.missingPeers()))*joinRetryDelayPerPeer))
		}
	}()
	select {
	case <-done:
	case <-time.After(initialJoinTimeout):
		m.checkMissingPeers() // peers that are off may have kept join from getting to the strangers
	case <-m.stop:
		return
	}
	m.runLocked(m.finishInitialJoin)
}

// finishInitialJoin tells the loop who is alive. A ready member has told this agent which members are silent. Without one, or among
// strangers, the detector must find that out. The caller holds mu.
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
	alreadySilent := m.detector.Silent()
	m.detector.Await(done)
	for _, name := range m.detector.Silent() {
		if _, found := slices.BinarySearch(alreadySilent, name); !found && len(m.incompatible) == 0 {
			m.readiness[name] = boundary.Recovering
		}
	}
}

// Rejoin tries the missing peers now, and not only at the next interval. It does not wait for them.
func (m *Members) Rejoin() {
	select {
	case m.rejoinRequests <- struct{}{}:
	default:
	}
}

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

// joinMissing tries the peers that are not members; it returns whether all are members or strangers now. That a peer answered
// is not enough: one that has just begun to listen does not yet count itself as a member.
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

// joinPeer reports whether the agent at an address could be joined.
func (m *Members) joinPeer(addr netip.Addr) bool {
	_, err := m.list.Join([]string{m.gossipAddress(addr)})
	if err != nil {
		m.log.V(2).Info("A member could not be joined", "address", addr, "err", err)
	}
	return err == nil
}

func (m *Members) isMember(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.members[name]
}

// missingPeers returns the peers that are not members.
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
