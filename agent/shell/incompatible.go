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

// An incompatiblePeer is another node's agent that runs, but cannot join this agent's memberlist. It has another gossip
// key, has no key yet, or gossips in clear text. Such an agent must not be treated as dead, because it keeps its
// addresses and may take further ones.
//
// This agent classifies the peer by opening its own TCP connection to the Node's address and sending greetingByte.
// Incoming traffic can only trigger that check. The reply determines the kind:
//   - A greetingPeer replies with the same byte. It runs the same check, so each agent treats the other as alive. No
//     claims pass between them, so they learn from the statuses which addresses the other holds.
//   - A cleartextPeer does not reply, but can be joined in clear text. This agent treats it as alive, and answers its
//     probes so that it treats this node as alive too.
//   - A legacyKeyPeer replies with an encrypted error. It never treats this node as alive, so this node leaves all
//     addresses from pools to such peers.
//
// An incompatible peer that stops answering is suspected like any member; see membership.Detector. It keeps its kind
// meanwhile.
type incompatiblePeer struct {
	addr netip.Addr
	kind peerKind
	// hasMetadata is set if the peer's greeting has its protocol level and its readiness. isLasting is set once the
	// peer has been incompatible for incompatibleGrace.
	hasMetadata, isLasting bool
	// since is when the peer got its kind. isLogged is set once the default log has reported that kind.
	since    time.Time
	isLogged bool
}

// peerKind classifies another node's agent by the reason why it cannot join this agent's memberlist. See
// incompatiblePeer for the kinds.
type peerKind int

const (
	notIncompatible peerKind = iota
	greetingPeer
	cleartextPeer
	legacyKeyPeer
)

var peerKindMessages = map[peerKind]string{
	// The greeting is not encrypted, so it does not show whether the keys differ.
	greetingPeer: "A peer agent answers over TCP but not over gossip, and is treated as alive. If this lasts, " +
		"compare the agents' gossip keys",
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
	// greetingLogDelay is how long a greetingPeer stays out of the default log. Healthy agents have that kind for a
	// moment after a stall, and in a new cluster until kubelet has delivered the first gossip key.
	greetingLogDelay = 2 * time.Minute
)

// identify finds out whether the agent of the named node runs but cannot gossip with this agent, and why. It sends
// greetingByte to the node's gossip port, classifies the agent by its reply, and may also try to join it. It returns
// notIncompatible if the agent is down or can be a normal member of the memberlist. The result metadata is the agent's
// "LEVEL:READINESS" (see gossipDelegate), if its reply includes that.
func (m *Members) identify(name string, addr netip.Addr) (kind peerKind, metadata string) {
	answer, metadata, err := m.port.greet(m.gossipAddress(addr))
	return m.classify(name, addr, answer, err), metadata
}

// classify returns the reason why the named node's agent cannot gossip with this agent, or notIncompatible if it finds
// none. The parameters answer and err are the outcome of sending greetingByte to that agent: the first byte of the
// reply, and the error. If that outcome is not conclusive, classify may try to join the agent at addr.
func (m *Members) classify(name string, addr netip.Addr, answer byte, err error) peerKind {
	to := []string{m.gossipAddress(addr)}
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

// checkPeer tests whether the agent of the named node runs but cannot gossip with this agent; see identify. It records
// the result in m.incompatible and in the failure detector. If the node has meanwhile joined the memberlist or left the
// cluster, its entry in m.incompatible is removed.
func (m *Members) checkPeer(name string, addr netip.Addr) {
	kind, metadata := m.identify(name, addr)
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
	needsLog := false
	if kind != notIncompatible {
		peer := m.incompatible[name]
		if kind != previous {
			peer = incompatiblePeer{kind: kind, since: time.Now(), isLasting: peer.isLasting}
		}
		peer.addr = addr
		peer.hasMetadata = strings.Contains(metadata, ":")
		needsLog = !peer.isLogged && (kind != greetingPeer || time.Since(peer.since) >= greetingLogDelay)
		peer.isLogged = peer.isLogged || needsLog
		m.incompatible[name] = peer
		select {
		case m.peerFound <- struct{}{}:
		default:
		}
		if peer.hasMetadata {
			m.recordReadiness(name, metadata)
			m.signalChange()
		}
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
	if needsLog {
		m.log.Info(peerKindMessages[kind], "peer", name)
	}
	if kind != notIncompatible && (kind != previous || watched) {
		m.log.V(2).Info(peerKindMessages[kind], "peer", name)
		m.markLastingSoon(name)
		m.signalChange()
	}
}

// schedulePeerCheck calls checkPeer for the named node after peerCheckDelay, unless the node has joined the memberlist
// or left the cluster by then. It does nothing if a check of this node is already pending.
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

// checkMissingPeers calls checkPeer in parallel for all nodes that are not in the memberlist. It reports whether every
// node is then accounted for: either it is in the memberlist, or its agent is known to run but cannot gossip with this
// agent.
func (m *Members) checkMissingPeers() (all bool) {
	var checks sync.WaitGroup
	for name, addr := range m.missingPeers() {
		checks.Go(func() { m.checkPeer(name, addr) })
	}
	checks.Wait()
	return len(m.absentPeers()) == 0
}

// absentPeers returns the addresses of the nodes whose agents have not been found, by node name. These nodes are
// neither in the memberlist nor in m.incompatible.
func (m *Members) absentPeers() map[string]netip.Addr {
	absent := m.missingPeers()
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(absent, func(name string, _ netip.Addr) bool {
		return m.incompatible[name].kind != notIncompatible
	})
	return absent
}

// checkCaller is called with the source address of each incoming gossip connection. It calls schedulePeerCheck for each
// node with that address, unless the node's agent is already known to be running.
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

// watchIncompatiblePeers periodically calls checkPeer for each agent that runs but cannot gossip with this one, until
// this agent stops. It also tries to join the agents of the kind greetingPeer, because their gossip keys may match by
// now.
func (m *Members) watchIncompatiblePeers() {
	for {
		m.mu.Lock()
		peers := maps.Clone(m.incompatible)
		m.mu.Unlock()
		if len(peers) == 0 {
			select {
			case <-m.peerFound:
				continue
			case <-m.stop:
				return
			}
		}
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

// incompatibleOf returns the names of the nodes whose agents cannot gossip with this agent for one of the given
// reasons. The caller holds mu.
func (m *Members) incompatibleOf(kinds ...peerKind) (names []string) {
	for name, s := range m.incompatible {
		if slices.Contains(kinds, s.kind) {
			names = append(names, name)
		}
	}
	return names
}

// isCleartextPeer reports whether addr belongs to a node whose agent has been found to gossip in clear text; see
// identify.
func (m *Members) isCleartextPeer(addr netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(m.peersByAddr[addr], func(name string) bool {
		return m.incompatible[name].addr == addr && m.incompatible[name].kind == cleartextPeer
	})
}

// hasOlderIncompatible reports whether any agent that cannot gossip with this one runs an earlier release. Such an
// agent sends no metadata in its reply to greetingByte. The caller holds mu.
func (m *Members) hasOlderIncompatible() bool {
	for _, peer := range m.incompatible {
		if !peer.hasMetadata {
			return true
		}
	}
	return false
}
