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

// An incompatiblePeer is an agent that runs but is not a member: it has another gossip key, has no key yet, or gossips
// in clear text. Agents place an Egress IP on the same node only if they agree on which nodes are alive, so such a peer
// must not be treated as dead. This agent classifies the peer by opening its own TCP connection to the Node's address
// and sending a greeting. Incoming traffic can only trigger that check.
//
//	reply to the greeting    kind            it treats this node as alive    this node
//	a greeting               greetingPeer    yes, by the same check          treats it as alive
//	none, and a join works   cleartextPeer   while its probes are answered   treats it as alive, answers its probes
//	an encrypted error       legacyKeyPeer   never                           leaves all pool addresses to such peers
//
// An incompatible peer that stops answering becomes silent like a member (see membership.Detector), and keeps its kind
// meanwhile.
type incompatiblePeer struct {
	addr netip.Addr
	kind peerKind
}

// peerKind classifies a peer that is not a member. See incompatiblePeer for the kinds.
type peerKind int

const (
	notIncompatible peerKind = iota
	greetingPeer
	cleartextPeer
	legacyKeyPeer
)

var peerKindMessages = map[peerKind]string{
	// The greeting is not encrypted, so it does not show whether the keys differ.
	greetingPeer: "A peer agent answers over TCP but not over gossip, and is treated as alive. This is normal for a " +
		"moment after a stall; if it lasts, compare the agents' gossip keys",
	cleartextPeer: "A peer agent gossips in clear text; reporting this node as alive to it, but ignoring its messages",
	legacyKeyPeer: "An agent of an earlier release does not share a gossip key with this agent, and treats this node " +
		"as dead; this node will hold no pool addresses until the keys match",
}

const (
	greetDialTimeout           = 500 * time.Millisecond
	minGreetInterval           = 500 * time.Millisecond // between two greetings of the same peer
	greetIntervalPerPeer       = 20 * time.Millisecond  // per incompatible peer, if that gives a longer interval
	maxConcurrentIdentifyJoins = 2                      // joins that test the key of an earlier release's agent
	// peerCheckDelay gives a peer time to become a member before it is greeted.
	peerCheckDelay = 100 * time.Millisecond
)

// identify greets the gossip port of a peer and classifies the agent by its reply. It may also try to join the peer. It
// returns notIncompatible if the agent is down or can be a normal member.
func (m *Members) identify(name string, addr netip.Addr) peerKind {
	to := []string{m.gossipAddress(addr)}
	answer, err := m.port.greet(to[0])
	switch {
	case err == nil && answer == greetingByte:
		return greetingPeer
	case err == nil && answer == encryptedByte:
		m.identifySlots <- struct{}{}
		defer func() { <-m.identifySlots }()
		if m.isMember(name) { // it became a member through another join meanwhile
			return notIncompatible
		}
		// memberlist has no typed errors, so match the text. A timeout must not count, because the keys may be equal.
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
		// Join twice: in the first exchange this node learns that it is suspected, and the second carries its
		// refutation.
		if n, _ := m.cleartext.Join(slices.Repeat(to, 2)); n > 0 {
			return cleartextPeer
		}
	}
	return notIncompatible
}

// checkPeer calls identify, and updates m.incompatible and the failure detector with the result. It removes the entry
// of a node that has become a member or is no longer a peer.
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
		_, reported := m.readiness[name]
		if !reported && kind == greetingPeer && previous == notIncompatible && m.joined {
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

// schedulePeerCheck calls checkPeer after peerCheckDelay, if the peer has not become a member by then. It does nothing
// if a check of this peer is already pending.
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

// checkMissingPeers calls checkPeer in parallel for all peers that are not members. It reports whether every peer is
// then a member or a known incompatible peer.
func (m *Members) checkMissingPeers() (all bool) {
	var checks sync.WaitGroup
	for name, addr := range m.missingPeers() {
		checks.Go(func() { m.checkPeer(name, addr) })
	}
	checks.Wait()
	return len(m.absentPeers()) == 0
}

// absentPeers returns the peers that are neither members nor known incompatible peers.
func (m *Members) absentPeers() map[string]netip.Addr {
	absent := m.missingPeers()
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(absent, func(name string, _ netip.Addr) bool {
		return m.incompatible[name].kind != notIncompatible
	})
	return absent
}

// checkCaller is called for each incoming gossip connection. It schedules a check of the peers with the source address
// from, unless their agents are already known to be running.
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

// watchIncompatiblePeers periodically checks each incompatible peer until the agent stops. It also tries to join the
// peers of kind greetingPeer, which may have become compatible.
func (m *Members) watchIncompatiblePeers() {
	for {
		m.mu.Lock()
		peers := maps.Clone(m.incompatible)
		m.mu.Unlock()
		for name, s := range peers {
			go func() {
				if s.kind == greetingPeer {
					m.runLocked(func() { m.detector.MaybeJoin(name) })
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

// incompatibleOf returns the names of the incompatible peers that have one of the given kinds. The caller holds mu.
func (m *Members) incompatibleOf(kinds ...peerKind) (names []string) {
	for name, s := range m.incompatible {
		if slices.Contains(kinds, s.kind) {
			names = append(names, name)
		}
	}
	return names
}

// isCleartextPeer reports whether addr belongs to a peer that identify has found to gossip in clear text.
func (m *Members) isCleartextPeer(addr netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(m.peersByAddr[addr],
		func(name string) bool { return m.incompatible[name] == incompatiblePeer{addr, cleartextPeer} })
}
