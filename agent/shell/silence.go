package shell

import (
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
)

// A member may be silent for two reasons. Its agent is away, for an update say: the node goes on forwarding, with its
// Egress IPs, and nothing has to move. Or the node is off. Its kernel tells: it answers pings without an agent.
//
//	memberlist: no answer ──▶ ping ──▶ an answer: it stays a member for MembersConfig.Timeout, and is pinged again
//	   within 0.6 s            └─────▶ none: it is dead, unless nobody else answers, either: this node is cut off
//
// A node that never answered a ping, because of a firewall, has the whole timeout. memberlist forgets whom it gave up,
// so a few agents at a time try to join a silent one.
//
// Every agent pings once, when the silence begins. From then on they take turns, about ten at a time. One that gets no
// answer warns the others, and each of those pings for itself: nobody is dead by hearsay.

// silence is a member that memberlist has given up.
type silence struct {
	back   chan struct{} // closed when it answers again
	warned chan struct{} // has an element if another agent got no answer
	dead   bool          // it does not count any more
	cutOff bool          // nobody answered this node meanwhile
}

const (
	lookEvery   = 200 * time.Millisecond // at a silent member
	othersMost  = 3                      // asked to find out whether this node is cut off
	joinersAim  = 2                      // agents that try to join a silent one each time
	pingersAim  = 10                     // agents that ping it each time
	pingsAtOnce = 64                     // of tryPings: each has a socket
)

// noAnswer begins a warning; the name of the node follows.
const noAnswer = "no answer "

// silent keeps a member that memberlist gave up for as long as its node answers pings, at most for the timeout.
func (m *Members) silent(name string, addr netip.Addr) {
	s := &silence{back: make(chan struct{}), warned: make(chan struct{}, 1)}
	m.mu.Lock()
	pings, already := m.pings[name], m.silences[name] != nil
	if !already {
		m.silences[name] = s
	}
	m.mu.Unlock()
	if already {
		return
	}
	go func() {
		defer m.forget(name, s)
		end := time.Now().Add(m.cfg.timeout())
		// asked is set while all agents ping, turn while it is this one's.
		for dead, asked, turn := false, true, false; ; {
			late := time.Now().After(end)
			if !dead && (late || pings && (asked || turn) && !m.cfg.Ping(addr) && !m.cutOff(s, name)) {
				dead = true
				m.mu.Lock()
				s.dead = true
				if m.silences[name] == s {
					delete(m.strangers, name)
				}
				m.mu.Unlock()
				m.tell(false)
				if !late && !asked {
					go m.warnAll(name)
				}
			}
			m.mu.Lock()
			_, known := m.peers[name]
			// What an agent that was cut off has missed, nobody tells it again.
			asked, turn = false, m.turn() || s.cutOff
			m.mu.Unlock()
			go m.joinSome(name, addr)
			select {
			case <-s.warned:
				asked = true
			case <-s.back:
				return
			case <-m.stop:
				return
			case <-time.After(lookEvery):
			}
			if dead && (!known || time.Now().After(end)) {
				return
			}
		}
	}()
}

// turn reports whether this agent is, this time, one of the few that do something for all. Only those count who would
// do it for this one. The caller holds mu.
func (m *Members) turn() bool { return rand.IntN(max(len(m.sharing), 1)) < pingersAim }

// warnAll tells the agents that take turns that a node does not answer pings any more. Gossip would take longer, and
// pass by agents of earlier releases, which drop it.
func (m *Members) warnAll(name string) {
	var to []memberlist.Address
	m.mu.Lock()
	for other := range m.sharing {
		if addr, known := m.peers[other]; known && other != m.cfg.Node {
			to = append(to, memberlist.Address{Addr: m.portOf(addr), Name: other})
		}
	}
	m.mu.Unlock()
	for _, a := range to {
		_ = m.list.SendToAddress(a, []byte(noAnswer+name)) // the others whose turn it is send it, too
	}
}

// warned has a silent member pinged now.
func (m *Members) warned(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s := m.silences[name]; s != nil && !s.dead {
		select {
		case s.warned <- struct{}{}:
		default:
		}
	}
}

// forget ends a silence of which nothing more is to be heard: rejoin finds whom it was about, if anybody does.
func (m *Members) forget(name string, s *silence) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.silences[name] == s {
		delete(m.silences, name)
	}
	if _, known := m.peers[name]; !known {
		delete(m.pings, name)
		delete(m.earlier, name)
		if !m.members[name] {
			delete(m.readiness, name)
		}
	}
}

// joinSome tries to join a silent member if it is this agent's turn: the others hear of it by gossip.
func (m *Members) joinSome(name string, addr netip.Addr) {
	m.mu.Lock()
	_, known := m.peers[name]
	turn := rand.IntN(len(m.peers)+1) <= joinersAim
	m.mu.Unlock()
	if known && turn {
		// It fails at once if no agent listens there; one that is only late is asked again.
		_, _ = m.list.Join([]string{m.portOf(addr)})
	}
}

// stillCount returns the silent members that are not taken for dead. The caller holds mu.
func (m *Members) stillCount() (names []string) {
	for name, s := range m.silences {
		if !s.dead {
			names = append(names, name)
		}
	}
	return names
}

// heard ends the silence of a member. It reports whether others may have taken this node for dead meanwhile.
func (m *Members) heard(name string, addr netip.Addr) (missed bool) {
	m.mu.Lock()
	s := m.silences[name]
	delete(m.silences, name)
	missed = s != nil && s.cutOff
	answers := s != nil && !s.dead && m.pings[name] // as it did all along
	m.mu.Unlock()
	if !answers {
		go m.tryPings(name, addr)
	}
	if s != nil {
		close(s.back)
	}
	return missed
}

// tryPings finds out whether the node of a member answers pings. One that has just booted may do so only after its agent
// has let them in.
func (m *Members) tryPings(name string, addr netip.Addr) {
	for wait := time.Second; wait < time.Minute; wait *= 2 {
		m.pinging <- struct{}{}
		answers := !m.stopped() && m.cfg.Ping(addr)
		<-m.pinging
		m.mu.Lock()
		silent := m.silences[name] != nil
		if !silent {
			m.pings[name] = answers
		}
		m.mu.Unlock()
		if answers || silent {
			return
		}
		select {
		case <-time.After(wait):
		case <-m.stop:
			return
		}
	}
}

// cutOff reports whether none of some other members answers pings.
func (m *Members) cutOff(s *silence, name string) bool {
	var others []netip.Addr
	m.mu.Lock()
	for peer, addr := range m.peers {
		if peer != name && peer != m.cfg.Node && m.pings[peer] {
			others = append(others, addr)
		}
	}
	m.mu.Unlock()
	rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	others = others[:min(len(others), othersMost)]
	if len(others) == 0 {
		return false // of two nodes, neither can tell
	}
	answers := make(chan bool, len(others))
	for _, o := range others {
		go func() { answers <- m.cfg.Ping(o) }()
	}
	for range others {
		if <-answers {
			return false
		}
	}
	m.mu.Lock()
	s.cutOff = true
	m.mu.Unlock()
	return true
}

func addrOf(n *memberlist.Node) netip.Addr {
	a, _ := netip.AddrFromSlice(n.Addr)
	return a.Unmap()
}
