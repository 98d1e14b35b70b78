package shell

import (
	"errors"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"towtank/agent/boundary"
)

// A stranger is an agent that runs and is no member: it has another gossip key, none yet, or gossips in clear text.
// Agents place an Egress IP on the same node only if they count the same nodes as alive, so a stranger must not be
// taken for dead. This agent finds out what it is by a TCP connection of its own to the Node's address. What others
// send can only make it look.
//
//	answer to a greeting   kind        it counts this node         so this node
//	a greeting             counting    by the same rule            counts it
//	none, and it joins     cleartext   as long as it hears of it   counts it, and answers its probes in clear text
//	an encrypted error     deaf        never                       takes no address of a pool: the deaf may have them
//
// A stranger that stops answering is silent like a member, see membership.Detector, and keeps its kind meanwhile.
type incompatiblePeer struct {
	addr netip.Addr
	kind peerKind
}

type peerKind int

const (
	notIncompatible peerKind = iota
	greetingPeer
	cleartextPeer
	legacyKeyPeer
)

var peerKindMessages = map[peerKind]string{
	// The greeting is not encrypted, so it says nothing about keys.
	greetingPeer: "An agent answers over TCP but not by gossip, and counts as alive. This is normal for a moment after a " +
		"stall; if it lasts, compare the agents' gossip keys",
	cleartextPeer: "An agent gossips in clear text: it is told that this node is alive, and nothing it says is believed",
	legacyKeyPeer: "An agent of an earlier release does not share a gossip key with this one, and takes this node for dead: " +
		"this node holds no addresses of pools until the keys agree",
}

const (
	greetDialTimeout           = 500 * time.Millisecond // to connect
	minGreetInterval           = 500 * time.Millisecond // each stranger, if there are few
	greetIntervalPerPeer       = 20 * time.Millisecond  // between two greetings on average, if there are many
	maxConcurrentIdentifyJoins = 2                      // agents of earlier releases that are asked for their key, which takes a join
	// peerCheckDelay is how long a caller has to become a member before it is greeted.
	peerCheckDelay = 100 * time.Millisecond
)

// identify finds out what listens at the gossip port of a peer.
func (m *Members) identify(name string, addr netip.Addr) peerKind {
	to := []string{m.gossipAddress(addr)}
	answer, err := m.port.greet(to[0])
	switch {
	case err == nil && answer == greetingByte:
		return greetingPeer
	case err == nil && answer == encryptedByte:
		m.identifySlots <- struct{}{}
		defer func() { <-m.identifySlots }()
		if m.isMember(name) { // one that was asked before has told of it
			return notIncompatible
		}
		// memberlist has no types for its errors. A timeout must not count: the key may be the same.
		if _, err := m.list.Join(to); err != nil && strings.Contains(err.Error(), "crypt") {
			return legacyKeyPeer
		}
	case errors.Is(err, io.EOF) && m.cleartext != nil:
		m.mu.Lock()
		verified := m.incompatible[name].kind == cleartextPeer && !m.detector.IsWatched(name)
		m.mu.Unlock()
		if verified {
			return cleartextPeer
		}
		// The first exchange tells this node that it is suspected, the second carries the refutation.
		if n, _ := m.cleartext.Join(slices.Repeat(to, 2)); n > 0 {
			return cleartextPeer
		}
	}
	return notIncompatible
}

// checkPeer notes whether a peer that is no member is a stranger.
func (m *Members) checkPeer(name string, addr netip.Addr) {
	kind := m.identify(name, addr)
	m.mu.Lock()
	_, isPeer := m.peers[name]
	previous, watched := m.incompatible[name].kind, m.detector.IsWatched(name)
	if m.members[name] || !isPeer {
		delete(m.incompatible, name)
		if !m.members[name] && previous != notIncompatible {
			m.detector.Left(name)
		}
		m.mu.Unlock()
		if previous != notIncompatible {
			m.signalChange()
		}
		return
	}
	if kind != notIncompatible {
		m.incompatible[name] = incompatiblePeer{addr, kind}
		m.lastAddr[name] = addr
		m.detector.Heard(name)
		delete(m.levelless, name)
		if _, reported := m.readiness[name]; !reported && kind == greetingPeer && previous == notIncompatible && m.joined {
			m.readiness[name] = boundary.Recovering // it is probably about to join
		}
	} else if previous != notIncompatible {
		m.detector.Lost(name)
	}
	m.mu.Unlock()
	if kind != notIncompatible && (kind != previous || watched) {
		m.log.Info(peerKindMessages[kind], "peer", name)
		m.forgetReadinessSoon(name)
		m.signalChange()
	}
}

// schedulePeerCheck meets a peer after it had time to join, unless that is under way.
func (m *Members) schedulePeerCheck(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.checkScheduled[name] {
		return
	}
	m.checkScheduled[name] = true
	time.AfterFunc(peerCheckDelay, func() {
		m.mu.Lock()
		addr, isPeer := m.peers[name]
		wanted := isPeer && !m.members[name]
		m.mu.Unlock()
		if wanted && !m.stopped() {
			m.checkPeer(name, addr)
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.checkScheduled, name)
	})
}

// checkMissingPeers meets all peers that are no members, and reports whether each of them is a stranger.
func (m *Members) checkMissingPeers() (all bool) {
	var checks sync.WaitGroup
	for name, addr := range m.missingPeers() {
		checks.Go(func() { m.checkPeer(name, addr) })
	}
	checks.Wait()
	return len(m.absentPeers()) == 0
}

// absentPeers returns the peers that are neither members nor strangers.
func (m *Members) absentPeers() map[string]netip.Addr {
	absent := m.missingPeers()
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(absent, func(name string, _ netip.Addr) bool { return m.incompatible[name].kind != notIncompatible })
	return absent
}

// checkCaller meets the peer from whose address a connection came, if this node does not know that its agent runs.
func (m *Members) checkCaller(from netip.Addr) {
	m.mu.Lock()
	callers := slices.DeleteFunc(slices.Clone(m.peersByAddr[from]), func(name string) bool {
		return m.members[name] || (m.incompatible[name].kind != notIncompatible && !m.detector.IsWatched(name))
	})
	m.mu.Unlock()
	for _, name := range callers {
		m.schedulePeerCheck(name)
	}
}

// watchIncompatiblePeers greets the strangers again and again, and tries to make members of them.
func (m *Members) watchIncompatiblePeers() {
	for {
		m.mu.Lock()
		peers := maps.Clone(m.incompatible)
		m.mu.Unlock()
		for name, s := range peers {
			go func() {
				if s.kind == greetingPeer {
					m.runLocked(func() { m.detector.JoinByTurn(name) })
				}
				m.checkPeer(name, s.addr)
			}()
		}
		select {
		case <-time.After(max(minGreetInterval, time.Duration(len(peers))*greetIntervalPerPeer)):
		case <-m.stop:
			return
		}
	}
}

// incompatibleOf returns the strangers of some kinds. The caller holds mu.
func (m *Members) incompatibleOf(kinds ...peerKind) (names []string) {
	for name, s := range m.incompatible {
		if slices.Contains(kinds, s.kind) {
			names = append(names, name)
		}
	}
	return names
}

// isCleartextPeer reports whether an address is that of a stranger which gossips in clear text.
func (m *Members) isCleartextPeer(addr netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(m.peersByAddr[addr],
		func(name string) bool { return m.incompatible[name] == incompatiblePeer{addr, cleartextPeer} })
}
