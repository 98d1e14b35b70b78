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
type stranger struct {
	addr netip.Addr
	kind strangerKind
}

type strangerKind int

const (
	noStranger strangerKind = iota
	counting
	cleartext
	deaf
)

var strangerMessages = map[strangerKind]string{
	// The greeting is not encrypted, so it says nothing about keys.
	counting: "An agent answers over TCP but not by gossip, and counts as alive. This is normal for a moment after a " +
		"stall; if it lasts, compare the agents' gossip keys",
	cleartext: "An agent gossips in clear text: it is told that this node is alive, and nothing it says is believed",
	deaf: "An agent of an earlier release does not share a gossip key with this one, and takes this node for dead: " +
		"this node holds no addresses of pools until the keys agree",
}

const (
	greetTimeout = 500 * time.Millisecond // to connect
	greetEvery   = 500 * time.Millisecond // each stranger, if there are few
	greetGap     = 20 * time.Millisecond  // between two greetings on average, if there are many
	askAtOnce    = 2                      // agents of earlier releases that are asked for their key, which takes a join
	// joinTime is how long a caller has to become a member before it is greeted.
	joinTime = 100 * time.Millisecond
)

// identify finds out what listens at the gossip port of a peer.
func (m *Members) identify(name string, addr netip.Addr) strangerKind {
	to := []string{m.portOf(addr)}
	answer, err := m.port.greet(to[0])
	switch {
	case err == nil && answer == greeting:
		return counting
	case err == nil && answer == encrypted:
		m.asking <- struct{}{}
		defer func() { <-m.asking }()
		if m.isMember(name) { // one that was asked before has told of it
			return noStranger
		}
		// memberlist has no types for its errors. A timeout must not count: the key may be the same.
		if _, err := m.list.Join(to); err != nil && strings.Contains(err.Error(), "crypt") {
			return deaf
		}
	case errors.Is(err, io.EOF) && m.cleartext != nil:
		m.mu.Lock()
		verified := m.strangers[name].kind == cleartext && !m.detector.IsWatched(name)
		m.mu.Unlock()
		if verified {
			return cleartext
		}
		// The first exchange tells this node that it is suspected, the second carries the refutation.
		if n, _ := m.cleartext.Join(slices.Repeat(to, 2)); n > 0 {
			return cleartext
		}
	}
	return noStranger
}

// meet notes whether a peer that is no member is a stranger.
func (m *Members) meet(name string, addr netip.Addr) {
	kind := m.identify(name, addr)
	m.mu.Lock()
	_, isPeer := m.peers[name]
	was, silent := m.strangers[name].kind, m.detector.IsWatched(name)
	if m.members[name] || !isPeer {
		delete(m.strangers, name)
		if !m.members[name] && was != noStranger {
			m.detector.Left(name)
		}
		m.mu.Unlock()
		if was != noStranger {
			m.tell()
		}
		return
	}
	if kind != noStranger {
		m.strangers[name] = stranger{addr, kind}
		m.heardAt[name] = addr
		m.detector.Heard(name)
		delete(m.earlier, name)
		if _, reported := m.readiness[name]; !reported && kind == counting && was == noStranger && m.joined {
			m.readiness[name] = boundary.Recovering // it is probably about to join
		}
	} else if was != noStranger {
		m.detector.Lost(name)
	}
	m.mu.Unlock()
	if kind != noStranger && (kind != was || silent) {
		m.log.Info(strangerMessages[kind], "peer", name)
		m.forgetReadinessSoon(name)
		m.tell()
	}
}

// meetSoon meets a peer after it had time to join, unless that is under way.
func (m *Members) meetSoon(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.meeting[name] {
		return
	}
	m.meeting[name] = true
	time.AfterFunc(joinTime, func() {
		m.mu.Lock()
		addr, isPeer := m.peers[name]
		wanted := isPeer && !m.members[name]
		m.mu.Unlock()
		if wanted && !m.stopped() {
			m.meet(name, addr)
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.meeting, name)
	})
}

// meetMissing meets all peers that are no members, and reports whether each of them is a stranger.
func (m *Members) meetMissing() (all bool) {
	var met sync.WaitGroup
	for name, addr := range m.missing() {
		met.Go(func() { m.meet(name, addr) })
	}
	met.Wait()
	return len(m.absent()) == 0
}

// absent returns the peers that are neither members nor strangers.
func (m *Members) absent() map[string]netip.Addr {
	absent := m.missing()
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(absent, func(name string, _ netip.Addr) bool { return m.strangers[name].kind != noStranger })
	return absent
}

// calledBy meets the peer from whose address a connection came, if this node does not know that its agent runs.
func (m *Members) calledBy(from netip.Addr) {
	m.mu.Lock()
	callers := slices.DeleteFunc(slices.Clone(m.named[from]), func(name string) bool {
		return m.members[name] || (m.strangers[name].kind != noStranger && !m.detector.IsWatched(name))
	})
	m.mu.Unlock()
	for _, name := range callers {
		m.meetSoon(name)
	}
}

// watchStrangers greets the strangers again and again, and tries to make members of them.
func (m *Members) watchStrangers() {
	for {
		m.mu.Lock()
		strangers := maps.Clone(m.strangers)
		m.mu.Unlock()
		for name, s := range strangers {
			go func() {
				if s.kind == counting {
					m.locked(func() { m.detector.JoinByTurn(name) })
				}
				m.meet(name, s.addr)
			}()
		}
		select {
		case <-time.After(max(greetEvery, time.Duration(len(strangers))*greetGap)):
		case <-m.stop:
			return
		}
	}
}

// strangersOf returns the strangers of some kinds. The caller holds mu.
func (m *Members) strangersOf(kinds ...strangerKind) (names []string) {
	for name, s := range m.strangers {
		if slices.Contains(kinds, s.kind) {
			names = append(names, name)
		}
	}
	return names
}

// speaksCleartext reports whether an address is that of a stranger which gossips in clear text.
func (m *Members) speaksCleartext(addr netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(m.named[addr],
		func(name string) bool { return m.strangers[name] == stranger{addr, cleartext} })
}
