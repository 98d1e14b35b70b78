// Package gossip is the membership of agents as hashicorp/memberlist behaves: each agent has a view of who is alive.
//
//   - Who starts joins every peer that it is told of, at once.
//   - Who does not answer is dropped from the views of others after Config.Timeout: its agent may be restarting.
//   - If its node does not answer pings either, that is after NodeTimeout. An agent whose pings nobody answers is itself
//     cut off, and waits for Config.Timeout. Others may drop it meanwhile: it is told when they take it back.
//   - Who was dropped is found again when either side tries to rejoin, every Config.Rejoin.
//   - Who leaves says so, and is dropped at once.
//   - The readiness of a member reaches the agents that can hear it. The others remember what they heard last.
package gossip

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Config is what the membership knows of the world around it.
type Config struct {
	Timeout, Rejoin time.Duration
	// After runs f when d has passed.
	After func(d time.Duration, label string, f func()) boundary.Timer
	// Runs reports whether the agent of a node runs.
	Runs func(node string) bool
	// Up reports whether a node is powered on, and so answers pings.
	Up func(node string) bool
	// Reachable reports whether the network connects two nodes.
	Reachable func(a, b string) bool
	// Tell tells the agent of a node who is alive.
	Tell func(node string, e boundary.MembersEvent)
	// Postpone may put off telling an agent that members have joined or changed their readiness. It returns true if it
	// will call tell later. The agent then hears of everything since in one event. Postpone can be nil.
	Postpone func(node string, tell func()) bool
}

// NodeTimeout is how long after its last word a node is dropped that does not answer pings.
const NodeTimeout = 800 * time.Millisecond

// Members has the views of all agents.
type Members struct {
	Config
	views map[string]*view // by node
}

// view is what one agent believes.
type view struct {
	node    string
	alive   map[string]bool
	peers   map[string]netip.Addr // the nodes that there are, as Kubernetes says
	failing map[string]*silence   // members that do not answer, until they are dropped
	cutOff  map[string]bool       // members that did not answer while this node was cut off
	rejoin  boundary.Timer
	joined  bool // the peers were tried
	// readiness has the members that are not ready.
	readiness map[string]boundary.Readiness
	// postponed is set while the agent has news to hear. missed is for that event.
	postponed, missed bool
}

// silence is a member that does not answer.
type silence struct {
	timer   boundary.Timer
	timeout time.Duration
	cutOff  bool // nobody answers this node
}

// New returns a membership without members.
func New(c Config) *Members { return &Members{Config: c, views: map[string]*view{}} }

// Start opens the view of an agent that starts. It knows itself, and joins others when it is told of its peers.
func (m *Members) Start(node string) { m.StartAs(node, boundary.Ready) }

// StartAs is Start for an agent that reports its readiness.
func (m *Members) StartAs(node string, r boundary.Readiness) {
	v := &view{node: node, alive: map[string]bool{node: true}, failing: map[string]*silence{},
		cutOff: map[string]bool{}, readiness: map[string]boundary.Readiness{}}
	v.note(node, r)
	m.views[node] = v
	m.rejoinLater(v)
	m.tell(v)
	m.Changed()
}

// SetReadiness spreads what an agent reports about its node.
func (m *Members) SetReadiness(node string, r boundary.Readiness) {
	for _, v := range m.sorted() {
		if (v.node == node || v.alive[node] && m.connected(v.node, node)) && v.note(node, r) {
			m.tell(v)
		}
	}
}

// note records the readiness of a member, and reports whether it has changed.
func (v *view) note(name string, r boundary.Readiness) bool {
	if v.readiness[name] == r {
		return false
	}
	v.readiness[name] = r
	if r == boundary.Ready {
		delete(v.readiness, name)
	}
	return true
}

func (m *Members) rejoinLater(v *view) {
	v.rejoin = m.After(m.Rejoin, "rejoin "+v.node, func() {
		if m.views[v.node] != v {
			return
		}
		m.join(v)
		m.rejoinLater(v)
	})
}

// Retry has an agent try its missing peers now, and not only at the next interval.
func (m *Members) Retry(node string) {
	if v := m.views[node]; v != nil {
		m.join(v)
	}
}

// Stop ends the view of an agent. With leave it tells the others, as an agent that is stopped does; one that is killed
// does not.
func (m *Members) Stop(node string, leave bool) {
	v := m.views[node]
	if v == nil {
		return
	}
	v.rejoin.Stop()
	//determinism:ignore each timer is stopped by itself
	for _, s := range v.failing {
		s.timer.Stop()
	}
	delete(m.views, node)
	if leave {
		for _, o := range m.sorted() {
			if m.Reachable(node, o.node) && o.alive[node] {
				m.drop(o, node)
			}
		}
	}
	m.Changed()
}

func (m *Members) sorted() []*view {
	var out []*view
	for _, name := range slices.Sorted(maps.Keys(m.views)) {
		out = append(out, m.views[name])
	}
	return out
}

// SetPeers tells an agent which nodes there are. It joins those that are new to it.
func (m *Members) SetPeers(node string, peers map[string]netip.Addr) {
	v := m.views[node]
	if v == nil {
		return
	}
	v.peers = peers
	for _, name := range slices.Sorted(maps.Keys(v.alive)) {
		if _, known := peers[name]; !known && name != v.node {
			m.drop(v, name)
		}
	}
	m.join(v)
	if !v.joined {
		m.adopt(v)
	}
	v.joined = true
	m.tell(v)
}

// adopt has an agent that starts wait for whom the others wait for.
func (m *Members) adopt(v *view) {
	for _, o := range m.sorted() {
		if o == v || !v.alive[o.node] {
			continue
		}
		//determinism:ignore each member is noted by itself
		for name := range o.alive {
			if _, known := v.peers[name]; known && !v.alive[name] {
				v.alive[name] = true
				v.note(name, o.readiness[name])
			}
		}
	}
	m.Changed()
}

// join tries every peer that is not a member. Who answers adds the one that asked, if it knows that node.
func (m *Members) join(v *view) {
	for _, name := range slices.Sorted(maps.Keys(v.peers)) {
		if name == v.node || v.alive[name] || !m.connected(v.node, name) {
			continue
		}
		m.add(v, name)
		if o := m.views[name]; o != nil {
			if _, known := o.peers[v.node]; known {
				m.add(o, v.node)
			}
		}
	}
}

// connected reports whether two agents hear each other now.
func (m *Members) connected(a, b string) bool {
	return m.answers(a) && m.answers(b) && m.Reachable(a, b)
}

func (m *Members) answers(node string) bool { return m.views[node] != nil && m.Runs(node) }

// Changed is called when an agent or the network may have changed: it starts a timeout for each member that does not
// answer any more, and stops that of each one that answers again.
func (m *Members) Changed() {
	for _, v := range m.sorted() {
		for _, name := range m.doubtful(v) {
			s := v.failing[name]
			if m.connected(v.node, name) {
				if s != nil {
					s.timer.Stop()
					delete(v.failing, name)
					v.cutOff[name] = v.cutOff[name] || s.cutOff
				}
				if v.note(name, m.views[name].readiness[name]) {
					m.tell(v)
				}
				continue
			}
			timeout, cutOff := m.timeout(v, name)
			if s != nil && s.timeout == timeout {
				s.cutOff = s.cutOff || cutOff
				continue
			}
			if s != nil {
				s.timer.Stop()
			}
			v.failing[name] = &silence{timeout: timeout, cutOff: cutOff,
				timer: m.After(timeout, "fail "+v.node+" "+name, func() {
					if m.views[v.node] == v && v.alive[name] && !m.connected(v.node, name) {
						m.drop(v, name)
					}
					delete(v.failing, name)
				})}
		}
	}
}

// doubtful returns the members of a view that do not answer, or did not, sorted.
func (m *Members) doubtful(v *view) (out []string) {
	//determinism:ignore they are sorted below
	for name := range v.alive {
		if name != v.node && (v.failing[name] != nil || !m.connected(v.node, name)) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// timeout returns how long a member may be silent, and whether this node is cut off: nobody answers its pings.
func (m *Members) timeout(v *view, name string) (d time.Duration, cutOff bool) {
	if m.pings(v.node, name) {
		return m.Timeout, false
	}
	for _, o := range slices.Sorted(maps.Keys(v.alive)) {
		if o == v.node || o == name {
			continue
		}
		if m.pings(v.node, o) {
			return NodeTimeout, false
		}
		cutOff = true
	}
	if cutOff {
		return m.Timeout, true
	}
	return NodeTimeout, false // of two nodes, neither can tell
}

// pings reports whether node b answers a ping of node a.
func (m *Members) pings(a, b string) bool { return m.Up(b) && m.Reachable(a, b) }

func (m *Members) add(v *view, name string) {
	v.alive[name] = true
	v.note(name, m.views[name].readiness[name])
	v.missed = v.missed || v.cutOff[name]
	v.endSilence(name)
	m.tell(v)
}

func (m *Members) drop(v *view, name string) {
	delete(v.alive, name)
	v.note(name, boundary.Ready)
	v.endSilence(name)
	m.tellNow(v)
}

// endSilence ends the timeout of a member that has joined or was dropped.
func (v *view) endSilence(name string) {
	delete(v.cutOff, name)
	if s := v.failing[name]; s != nil {
		s.timer.Stop()
		delete(v.failing, name)
	}
}

// tell sends a view to its agent, now or when Config.Postpone says.
func (m *Members) tell(v *view) {
	if v.postponed {
		return
	}
	v.postponed = m.Postpone != nil && m.Postpone(v.node, func() {
		if v.postponed && m.views[v.node] == v {
			m.tellNow(v)
		}
	})
	if !v.postponed {
		m.tellNow(v)
	}
}

func (m *Members) tellNow(v *view) {
	e := boundary.MembersEvent{Alive: slices.Sorted(maps.Keys(v.alive)), Joined: v.joined, Missed: v.missed,
		Readiness: maps.Clone(v.readiness)}
	v.postponed, v.missed = false, false
	m.Tell(v.node, e)
}
