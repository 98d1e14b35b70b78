package shell

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"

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

// silence is a member that memberlist has given up.
type silence struct {
	back   chan struct{} // closed when it answers again
	dead   bool          // it does not count any more
	cutOff bool          // nobody answered this node meanwhile
}

const (
	pingEvery  = 10 * time.Millisecond // until there is an answer
	pingWithin = 200 * time.Millisecond
	lookEvery  = 200 * time.Millisecond // at a silent member
	othersMost = 3                      // asked to find out whether this node is cut off
	joinersAim = 2                      // agents that try to join a silent one each time
)

// silent keeps a member that memberlist gave up for as long as its node answers pings, at most for the timeout.
func (m *Members) silent(name string, addr netip.Addr) {
	s := &silence{back: make(chan struct{})}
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
		for dead := false; ; {
			if !dead && (time.Now().After(end) || pings && !m.cfg.Ping(addr) && !m.cutOff(s, name)) {
				dead = true
				m.mu.Lock()
				s.dead = true
				if m.silences[name] == s {
					delete(m.strangers, name)
				}
				m.mu.Unlock()
				m.tell(false)
			}
			known := m.joinSome(name, addr)
			select {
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
	}
}

// joinSome tries to join a silent member if it is this agent's turn: the others hear of it by gossip. It reports
// whether there still is such a node.
func (m *Members) joinSome(name string, addr netip.Addr) (known bool) {
	m.mu.Lock()
	_, known = m.peers[name]
	turn := rand.IntN(len(m.peers)+1) <= joinersAim
	m.mu.Unlock()
	if known && turn {
		// It fails at once if no agent listens there; one that is only late is asked again.
		_, _ = m.list.Join([]string{m.portOf(addr)})
	}
	return known
}

// stillCount returns the silent members that are not taken for dead.
func (m *Members) stillCount() (names []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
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
	m.mu.Unlock()
	go m.tryPings(name, addr)
	if s != nil {
		close(s.back)
	}
	return missed
}

// tryPings finds out whether the node of a member answers pings. One that has just booted may do so only after its agent
// has let them in.
func (m *Members) tryPings(name string, addr netip.Addr) {
	for wait := time.Second; wait < time.Minute; wait *= 2 {
		answers := m.cfg.Ping(addr)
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

// Ping reports whether a node answers an echo request within 200 ms. It needs the right to open raw sockets.
func Ping(to netip.Addr) bool {
	network, proto, request, reply := "ip4:icmp", 1, icmp.Type(ipv4.ICMPTypeEcho), icmp.Type(ipv4.ICMPTypeEchoReply)
	if to.Is6() {
		network, proto, request, reply = "ip6:ipv6-icmp", 58, ipv6.ICMPTypeEchoRequest, ipv6.ICMPTypeEchoReply
	}
	c, err := icmp.ListenPacket(network, "")
	if err != nil {
		return false
	}
	defer func() { _ = c.Close() }()
	id := rand.IntN(1 << 16)
	message, err := (&icmp.Message{Type: request, Body: &icmp.Echo{ID: id}}).Marshal(nil)
	if err != nil {
		return false
	}
	b := make([]byte, 1500)
	return answers(func() bool {
		if _, err := c.WriteTo(message, &net.IPAddr{IP: to.AsSlice()}); err != nil {
			// Sleep before the next ping: there is no route yet, or the link is down, and that may change.
			time.Sleep(pingEvery)
			return false
		}
		if err := c.SetReadDeadline(time.Now().Add(pingEvery)); err != nil {
			return false
		}
		for {
			n, from, err := c.ReadFrom(b)
			if err != nil {
				return false // nothing came in time
			}
			got, err := icmp.ParseMessage(proto, b[:n])
			if err != nil || got.Type != reply || from.String() != to.String() {
				continue
			}
			if echo, ok := got.Body.(*icmp.Echo); ok && echo.ID == id {
				return true
			}
		}
	})
}

// answers pings until there is an answer, or until all pings were in vain.
func answers(ping func() bool) bool {
	for range int(pingWithin / pingEvery) { // not by the clock: this process may have been paused
		if ping() {
			return true
		}
	}
	return false
}
