// Package gossip simulates the membership of agents. It models what hashicorp/memberlist and pings do, and gives each
// agent the failure detector and the table of claims that real agents have.
//
//   - An agent that starts joins every peer that it is told of, at once.
//   - An agent that does not answer is reported to the detectors of the others after 600 ms. They drop it after
//     NodeTimeout if its node does not answer pings, and otherwise after Config.Timeout.
//   - An agent that was dropped is found again when either side tries to join, at the latest after Config.Rejoin.
//   - An agent that leaves says so, and is dropped at once.
//   - Readiness and claims reach the agents that can hear them. The others remember what they heard last.
package gossip

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/internal/plugin/membership"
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
	// Starting is After for the timers that an agent waits for at its start, or when its network is back.
	// If it is nil, After is used.
	Starting func(d time.Duration, label string, f func()) boundary.Timer
	// Now returns the time. If it is nil, the time is that of the last timer that has run.
	Now func() time.Time
	// Witness reports whether a node reaches its router or the API server. If it is nil, nodes have neither.
	Witness func(node string) bool
	// HasRouter reports whether the nodes have a router. If it is nil, they have none.
	HasRouter func() bool
}

const (
	// NodeTimeout is how long after its last word a node is dropped that does not answer pings.
	NodeTimeout = memberlistTimeout + pingTime

	// memberlistTimeout is how long memberlist takes to give up an agent, and pingTime how long pings are tried.
	memberlistTimeout, pingTime = 600 * time.Millisecond, 200 * time.Millisecond
)

// Members has the views of all agents.
type Members struct {
	Config
	views map[string]*view // by node
	now   time.Time        // see Config.Now
}

// view is the gossip of one agent.
type view struct {
	node     string
	detector *membership.Detector
	claims   membership.Claims
	members  map[string]bool           // the members of memberlist, without this node
	peers    map[string]netip.Addr     // the nodes that there are, as Kubernetes says
	missing  map[string]boundary.Timer // heard members that do not answer, until memberlist gives them up
	rejoin   boundary.Timer
	// started is set when the peers are known, and joined when they were tried.
	started, joined bool
	// readiness has the members that are not ready.
	readiness map[string]boundary.Readiness
	// changed is set if the agent has something to hear. urgent news is not postponed.
	changed, urgent, postponed bool
	// replies are results for the detector that take no time. paused has what was due while the agent was paused.
	replies, paused []func()
}

// New returns a membership without members.
func New(c Config) *Members { return &Members{Config: c, views: map[string]*view{}} }

// Start opens the view of an agent that starts. It knows itself, and joins others when it is told of its peers.
func (m *Members) Start(node string) { m.StartAs(node, boundary.Ready) }

// StartAs is Start for an agent that reports its readiness.
func (m *Members) StartAs(node string, r boundary.Readiness) {
	v := &view{node: node, members: map[string]bool{}, missing: map[string]boundary.Timer{},
		readiness: map[string]boundary.Readiness{}, changed: true}
	v.detector = membership.NewDetector(node, max(m.Timeout-memberlistTimeout, 0), m.seams(v))
	v.setReadiness(node, r)
	m.views[node] = v
	m.rejoinLater(v)
	m.Changed()
}

// SetReadiness spreads what an agent reports about its node.
func (m *Members) SetReadiness(node string, r boundary.Readiness) {
	for _, v := range m.sortedViews() {
		if v.node == node || (v.members[node] && m.connected(v.node, node)) {
			v.setReadiness(node, r)
			m.notify(v)
		}
	}
}

// setReadiness records the readiness of a member.
func (v *view) setReadiness(name string, r boundary.Readiness) {
	if v.readiness[name] == r {
		return
	}
	v.readiness[name] = r
	v.changed = true
	if r == boundary.Ready {
		delete(v.readiness, name)
	}
}

// Claim spreads the claims and releases of an agent.
func (m *Members) Claim(node string, claims []boundary.Claim) {
	if v := m.views[node]; v != nil {
		m.propagateClaims(v, v.claims.Own(claims, m.time()))
		m.notifyAll()
	}
}

// mergeClaims gives claims to an agent, which passes the new ones on.
func (m *Members) mergeClaims(to *view, claims []boundary.Claim) {
	m.propagateClaims(to, to.claims.Merge(claims, m.time()))
}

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

// Retry has an agent try its missing peers now, and not only at the next interval.
func (m *Members) Retry(node string) {
	if v := m.views[node]; v != nil {
		m.join(v)
		m.notifyAll()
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
	delete(m.views, node)
	for _, o := range m.sortedViews() {
		if leave && m.Reachable(node, o.node) {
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

// SetPeers tells an agent which nodes there are. It joins those that are new to it.
func (m *Members) SetPeers(node string, peers map[string]netip.Addr) {
	v := m.views[node]
	if v == nil {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(v.peers)) {
		if _, known := peers[name]; !known && name != v.node {
			v.removeMember(name)
			v.claims.Forget(name)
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

// initialSync has an agent that starts learn from the others which members are silent.
func (m *Members) initialSync(v *view) {
	informed := false
	for _, name := range slices.Sorted(maps.Keys(v.members)) {
		o := m.views[name]
		if !m.connected(v.node, name) {
			continue
		}
		informed = informed || v.readiness[name] == boundary.Ready
		others := slices.AppendSeq(o.detector.Silent(), maps.Keys(o.members)) //determinism:ignore it is sorted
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
		}
	}
	if informed {
		v.joined = true
	} else {
		known := v.detector.Silent()
		v.detector.Await(func() {
			v.joined = true
			v.changed = true
		})
		for _, name := range v.detector.Silent() {
			if _, is := slices.BinarySearch(known, name); !is {
				v.setReadiness(name, boundary.Recovering)
			}
		}
	}
	m.Changed()
}

// join tries every peer that is not a member. An agent that answers adds the one that asked, if it knows that node.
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
	if _, known := o.peers[v.node]; known {
		o.addMember(v.node, v.readiness[v.node])
	}
}

func (m *Members) exchange(v, o *view) {
	m.mergeClaims(v, o.claims.All())
	m.mergeClaims(o, v.claims.All())
	v.detector.Exchanged()
	o.detector.Exchanged()
}

// joinOne joins a peer. If that is news, gossip tells the members of both agents about each other.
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

// connected reports whether two agents hear each other now.
func (m *Members) connected(a, b string) bool {
	return m.isRunning(a) && m.isRunning(b) && m.Reachable(a, b)
}

func (m *Members) isRunning(node string) bool { return m.views[node] != nil && m.Runs(node) }

// Changed is called when an agent or the network may have changed: it starts a timeout for each member that does not
// answer any more, and stops that of each one that answers again.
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
			default: // the other agent has given this one up, which hears of that and objects
				m.addEachOther(v, o)
				m.exchange(v, o)
			}
		}
	}
	m.notifyAll()
}

// changedMembers returns the heard members of a view that have stopped or begun to answer, or that do not hear it, sorted.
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

func (v *view) hasDropped(name string) bool {
	_, known := v.peers[name]
	return known && !v.members[name]
}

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

// notify sends the news of a view to its agent, now or when Config.Postpone says.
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
	alive := slices.AppendSeq(append(v.detector.Silent(), v.node), maps.Keys(v.members)) //determinism:ignore it is sorted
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
