// Package gossip simulates how agents track which of their peers are alive. It models hashicorp/memberlist and pings.
// Each agent gets the real failure detector, and the real table of claims, which records the addresses that nodes hold.
// Start with Members.
//
//   - A starting agent at once joins every peer that it is given and can reach.
//   - After 600 ms, an unresponsive agent is reported to its peers' failure detectors. The peers drop the agent after
//     NodeTimeout if its node does not answer pings, and otherwise after Config.Timeout.
//   - An agent that was dropped is found again when either side tries to join, at the latest after Config.Rejoin.
//   - An agent that leaves announces it, and is dropped at once.
//   - Readiness and claims spread to connected agents. A disconnected agent keeps the last values that it received.
package gossip

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/internal/agent/membership"
)

// Config connects Members to the clock, the network and the agents.
type Config struct {
	// Timeout is how long an unresponsive agent stays a member while its node answers pings. Rejoin is the interval at
	// which an agent tries to join its missing peers.
	Timeout, Rejoin time.Duration
	// Grace is how long a node keeps its addresses from pools while its agent is silent but its switch still
	// forwards. It has no effect unless it is longer than Timeout.
	Grace time.Duration
	// After runs f when d has passed.
	After func(d time.Duration, label string, f func()) boundary.Timer
	// Runs reports whether the agent of a node runs.
	Runs func(node string) bool
	// Up reports whether a node is powered on, and so answers pings.
	Up func(node string) bool
	// Reachable reports whether the network connects two nodes.
	Reachable func(a, b string) bool
	// PingThroughSwitch reports whether a ping from one node gets a reply through a tunnel and the switch of another
	// node. isSent is false if there is no such tunnel. If PingThroughSwitch is nil, there are no tunnels.
	PingThroughSwitch func(from, to string) (replied, isSent bool)
	// Tell delivers a membership event to the agent of a node.
	Tell func(node string, e boundary.MembersEvent)
	// Postpone, if set, may delay an event about joins or readiness changes. It returns true if it will call tell
	// later. The agent then receives all changes up to that time in one event.
	Postpone func(node string, tell func()) bool
	// Starting is like After, for the timers that an agent waits for at startup or after it reconnects, so that a
	// settle can wait for them too. If it is nil, After is used.
	Starting func(d time.Duration, label string, f func()) boundary.Timer
	// Now returns the time. If it is nil, the time is that of the last timer that has run.
	Now func() time.Time
	// Witness reports whether a node reaches its router or the API server. If it is nil, nodes have neither.
	Witness func(node string) bool
	// HasRouter reports whether the nodes have a router. If it is nil, they have none.
	HasRouter func() bool
	// HasWitnesses reports whether a node has a router, and whether the API server counts as its witness. If it is nil,
	// HasRouter decides for all nodes, and the API server counts.
	HasWitnesses func(node string) (hasRouter, hasServer bool)
}

const (
	// NodeTimeout is how long after its last message a node is dropped if it does not answer pings.
	NodeTimeout = memberlistTimeout + pingTime

	// memberlistTimeout is how long memberlist takes to declare an agent dead, and pingTime is the timeout of a ping.
	memberlistTimeout, pingTime = 600 * time.Millisecond, 200 * time.Millisecond
)

// Members simulates the gossip among all agents. It holds each agent's view of the membership.
type Members struct {
	Config
	views map[string]*view // by node
	now   time.Time        // see Config.Now
}

// view is one agent's knowledge of the cluster: which agents are members, how ready they are, and which addresses they
// claim.
type view struct {
	node     string
	detector *membership.Detector
	claims   membership.Claims
	members  map[string]bool           // the members of memberlist, without this node
	peers    map[string]netip.Addr     // the cluster's nodes, according to the API server
	deleted  map[string]bool           // nodes that were in peers once
	missing  map[string]boundary.Timer // the timeout of each member that has stopped responding
	rejoin   boundary.Timer
	// started is set once the peers are known, and joined once the first attempt to join them has finished.
	started, joined bool
	// readiness has the members that are not ready.
	readiness map[string]boundary.Readiness
	// changed is set if the agent needs a new MembersEvent. An urgent change is not postponed. postponed is set while
	// Config.Postpone delays the event.
	changed, urgent, postponed bool
	// replies are the callbacks that soon has queued. paused are the callbacks that became due while the agent was
	// paused.
	replies, paused []func()
}

// New returns a gossip simulation in which no agent has started yet.
func New(c Config) *Members { return &Members{Config: c, views: map[string]*view{}} }

// Start adds the agent of the named node, as ready. The agent knows no other members until SetPeers is called.
func (m *Members) Start(node string) { m.StartAs(node, boundary.Ready) }

// StartAs is like Start, with r as the agent's initial readiness.
func (m *Members) StartAs(node string, r boundary.Readiness) {
	v := &view{node: node, members: map[string]bool{}, missing: map[string]boundary.Timer{},
		readiness: map[string]boundary.Readiness{}, deleted: map[string]bool{}, changed: true}
	v.detector = membership.NewDetector(node, max(m.Timeout-memberlistTimeout, 0), m.seams(v))
	v.detector.SetGrace(m.Grace - memberlistTimeout)
	v.setReadiness(node, r)
	m.views[node] = v
	m.rejoinLater(v)
	m.Changed()
}

// SetReadiness sets the readiness of the named node's agent. The new value at once enters that agent's own view, and
// the view of each connected agent that counts the node as a member.
func (m *Members) SetReadiness(node string, r boundary.Readiness) {
	for _, v := range m.sortedViews() {
		if v.node == node || (v.members[node] && m.connected(v.node, node)) {
			v.setReadiness(node, r)
			m.notify(v)
		}
	}
}

// setReadiness records readiness r for the named member. If the value is new, it marks the view as changed.
func (v *view) setReadiness(name string, r boundary.Readiness) {
	if v.readiness[name] == r {
		return
	}
	v.readiness[name] = r
	v.changed = true
	if name == v.node {
		v.detector.SetOwnReadiness(r)
	}
	if r == boundary.Ready {
		delete(v.readiness, name)
	}
}

// Claim publishes which addresses the named node's agent now holds or has released. The claims spread to the members
// that the agent can reach, directly or through other members.
func (m *Members) Claim(node string, claims []boundary.Claim) {
	if v := m.views[node]; v != nil {
		m.propagateClaims(v, v.claims.Own(claims, m.time()))
		m.notifyAll()
	}
}

// mergeClaims merges address claims into one agent's view. The claims that are new to this agent spread on to its
// members.
func (m *Members) mergeClaims(to *view, claims []boundary.Claim) {
	m.propagateClaims(to, to.claims.Merge(claims, m.time()))
}

// propagateClaims spreads address claims that one agent has just learned to its connected members. Each member that
// learns something new forwards the claims to its own members.
func (m *Members) propagateClaims(from *view, news []boundary.Claim) {
	if len(news) == 0 {
		return
	}
	from.changed = true
	seen := map[*view]bool{from: true}
	for reached := []*view{from}; len(reached) > 0 && len(seen) < len(m.views); reached = reached[1:] {
		for _, name := range slices.Sorted(maps.Keys(reached[0].members)) {
			o := m.views[name]
			if seen[o] || !m.connected(reached[0].node, name) {
				continue
			}
			seen[o] = true
			if len(o.claims.Merge(news, m.time())) > 0 {
				o.changed = true
				reached = append(reached, o)
			}
		}
	}
}

func (m *Members) rejoinLater(v *view) {
	v.rejoin = m.after(v, m.Rejoin, "rejoin", func() {
		m.join(v)
		m.rejoinLater(v)
		m.notifyAll()
	})
}

// Retry makes an agent try to join its missing peers now, instead of at the next Config.Rejoin interval.
func (m *Members) Retry(node string) {
	if v := m.views[node]; v != nil {
		m.join(v)
		m.notifyAll()
	}
}

// Stop removes the agent of the named node from the gossip. If isGraceful is set, the agents that the node can reach
// drop the member at once. If it is not set, they have to detect the failure, as after a crash.
func (m *Members) Stop(node string, isGraceful bool) {
	v := m.views[node]
	if v == nil {
		return
	}
	v.rejoin.Stop()
	delete(m.views, node)
	for _, o := range m.sortedViews() {
		if isGraceful && m.Reachable(node, o.node) {
			o.removeMember(node)
		}
	}
	m.Changed()
}

func (m *Members) sortedViews() []*view {
	var out []*view
	for _, name := range slices.Sorted(maps.Keys(m.views)) {
		out = append(out, m.views[name])
	}
	return out
}

// SetPeers gives the agent of the named node the list of the cluster's nodes. The agent drops the members that are no
// longer listed, and tries to join the listed nodes that are not members yet.
func (m *Members) SetPeers(node string, peers map[string]netip.Addr) {
	v := m.views[node]
	if v == nil {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(v.peers)) {
		if _, known := peers[name]; !known && name != v.node {
			v.removeMember(name)
			v.claims.Forget(name)
			v.deleted[name] = true
		}
	}
	v.peers = peers
	v.changed = true
	v.detector.SetPeers(peers)
	m.join(v)
	if !v.started {
		v.started = true
		m.initialSync(v)
	}
	m.notifyAll()
}

// initialSync completes the first join of a starting agent, whose view is v. The agent learns from its connected peers
// which unresponsive agents still count as members. If one of those peers is ready, the agent counts as joined at once.
// Otherwise it first waits until its failure detector has pinged the unknown peers.
func (m *Members) initialSync(v *view) {
	informed := false
	for _, name := range slices.Sorted(maps.Keys(v.members)) {
		o := m.views[name]
		if !m.connected(v.node, name) {
			continue
		}
		informed = informed || v.readiness[name] == boundary.Ready
		others := slices.AppendSeq(o.detector.Suspected(), maps.Keys(o.members)) //determinism:ignore it is sorted
		others = slices.DeleteFunc(others, func(name string) bool { return v.members[name] || name == v.node })
		slices.Sort(others)
		for _, other := range others {
			switch _, known := v.peers[other]; {
			case !known:
			case o.members[other]: // memberlist has not missed it yet
				v.addMember(other, o.readiness[other])
			default:
				v.setReadiness(other, o.readiness[other])
				v.detector.Adopt(other, false)
			}
		}
		for _, other := range o.detector.Unattended() {
			v.detector.Adopt(other, true)
			v.detector.AdoptGrace(other, o.detector.GraceLeft(other))
		}
	}
	if informed {
		v.joined = true
	} else {
		known := v.detector.Suspected()
		v.detector.Await(func() {
			v.joined = true
			v.changed = true
		})
		for _, name := range v.detector.Suspected() {
			if _, is := slices.BinarySearch(known, name); !is {
				v.setReadiness(name, boundary.Recovering)
			}
		}
	}
	m.Changed()
}

// join makes the agent with view v try to join every peer that is not yet its member. A peer that responds adds the
// agent in return, unless the peer has seen the deletion of the agent's Node.
func (m *Members) join(v *view) {
	const exchanges = 3 // the further peers are learned by gossip
	joined := 0
	for _, name := range slices.Sorted(maps.Keys(v.peers)) {
		if name == v.node || v.members[name] || !m.connected(v.node, name) {
			continue
		}
		m.addEachOther(v, m.views[name])
		joined++
		if joined <= exchanges {
			m.exchange(v, m.views[name])
		}
	}
}

func (m *Members) addEachOther(v, o *view) {
	v.addMember(o.node, o.readiness[o.node])
	if o.admits(v.node) {
		o.addMember(v.node, v.readiness[v.node])
	}
}

func (m *Members) exchange(v, o *view) {
	m.mergeClaims(v, o.claims.All())
	m.mergeClaims(o, v.claims.All())
	v.detector.Exchanged()
	o.detector.Exchanged()
}

// joinOne makes the agent with view v join the named peer, if the two are connected. If the peer was not a member yet,
// the members of both agents then join their own missing peers, as real gossip would introduce them.
func (m *Members) joinOne(v *view, name string) {
	if !m.connected(v.node, name) {
		return
	}
	o := m.views[name]
	news := !v.members[name]
	m.addEachOther(v, o)
	m.exchange(v, o)
	for _, other := range m.sortedViews() {
		if news && (v.members[other.node] || o.members[other.node]) {
			m.join(other)
		}
	}
	m.notifyAll()
}

func (v *view) addMember(name string, r boundary.Readiness) {
	v.members[name] = true
	v.setReadiness(name, r)
	v.stopMissing(name)
	v.detector.Heard(name)
}

func (v *view) removeMember(name string) {
	v.urgent = v.urgent || v.members[name]
	delete(v.members, name)
	v.setReadiness(name, boundary.Ready)
	v.stopMissing(name)
	v.detector.Left(name)
}

func (v *view) stopMissing(name string) {
	if t := v.missing[name]; t != nil {
		t.Stop()
		delete(v.missing, name)
	}
}

// connected reports whether two agents are both running and can reach each other.
func (m *Members) connected(a, b string) bool {
	return m.isRunning(a) && m.isRunning(b) && m.Reachable(a, b)
}

func (m *Members) isRunning(node string) bool { return m.views[node] != nil && m.Runs(node) }

// Changed must be called whenever an agent or the network may have changed. In each running agent's view, it starts a
// timeout for each member that has stopped responding. It cancels the timeout of each member that responds again.
func (m *Members) Changed() {
	for _, v := range m.sortedViews() {
		if !m.Runs(v.node) {
			continue
		}
		for _, f := range v.paused {
			m.after(v, 0, "resumes", f) // m.soon would hang if f is the event that empties its queue
		}
		v.paused = nil
		if v.detector.IsIsolated() && m.Starting != nil && m.Witness != nil && m.Witness(v.node) {
			m.Starting(NodeTimeout, v.node+" reconnects", func() {})
		}
		for _, name := range m.changedMembers(v) {
			switch o := m.views[name]; {
			case !m.connected(v.node, name):
				m.startMemberTimeout(v, name)
			case o.members[v.node] || !o.started:
				v.addMember(name, o.readiness[name])
				m.mergeClaims(v, o.claims.All()) // as the next periodic exchange would
				m.mergeClaims(o, v.claims.All())
			default: // the other agent has dropped this one, which learns of that and refutes it
				m.addEachOther(v, o)
				m.exchange(v, o)
			}
		}
	}
	m.notifyAll()
}

// changedMembers returns the sorted names of the members in view v that need attention. These members have stopped
// responding, respond again, or have dropped the view's agent from their own membership.
func (m *Members) changedMembers(v *view) (out []string) {
	for name := range v.members { //determinism:ignore they are sorted below
		connected := m.connected(v.node, name)
		if connected == (v.missing[name] != nil) || (connected && m.views[name].hasDropped(v.node)) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

func (v *view) hasDropped(name string) bool { return v.admits(name) && !v.members[name] }

// admits reports whether the view's agent accepts the named node as a member. Like memberlist, it accepts a node whose
// Node object it has not received yet.
func (v *view) admits(name string) bool {
	_, known := v.peers[name]
	return known || (v.started && !v.deleted[name])
}

// startMemberTimeout starts a timer for the named member of view v, which has stopped responding. If the member is
// still unreachable after memberlistTimeout, it is reported to the view's failure detector.
func (m *Members) startMemberTimeout(v *view, name string) {
	v.missing[name] = m.after(v, memberlistTimeout, "misses "+name, func() {
		v.stopMissing(name)
		if v.members[name] && !m.connected(v.node, name) {
			delete(v.members, name)
			v.detector.Lost(name)
		}
	})
}

func (m *Members) notifyAll() {
	for _, v := range m.sortedViews() {
		m.notify(v)
	}
}

// notify sends a MembersEvent to the agent with view v, if the view has changed. Config.Postpone may delay the event,
// unless a member has left or died.
func (m *Members) notify(v *view) {
	if !v.changed || (v.postponed && !v.urgent) {
		return
	}
	v.postponed = !v.urgent && m.Postpone != nil && m.Postpone(v.node, func() {
		if v.postponed && m.views[v.node] == v {
			m.notifyNow(v)
		}
	})
	if !v.postponed {
		m.notifyNow(v)
	}
}

func (m *Members) notifyNow(v *view) {
	alive := append(v.detector.Suspected(), v.node)
	alive = slices.AppendSeq(alive, maps.Keys(v.members)) //determinism:ignore it is sorted
	slices.Sort(alive)
	e := boundary.MembersEvent{Alive: alive, Joined: v.joined, Readiness: maps.Clone(v.readiness),
		Claims: v.claims.All()}
	maps.DeleteFunc(e.Readiness, func(name string, _ boundary.Readiness) bool {
		_, counts := slices.BinarySearch(alive, name)
		return !counts
	})
	v.detector.Describe(&e)
	v.changed = false
	v.urgent = false
	v.postponed = false
	m.Tell(v.node, e)
}
