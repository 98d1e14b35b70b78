// Package gossip simulates how agents track which of their peers are alive, and which addresses these peers hold. Each
// agent makes its decisions with the same code as a real agent. Only hashicorp/memberlist and pings are models. Start
// with Members.
//
//   - A join exchanges the members and the claims of two agents, and introduces their members to each other. It
//     leaves out an unreachable member that memberlist already suspects.
//   - Joins, metadata and claims reach an agent as separate messages, in a random order.
//   - After 600 ms, an unresponsive agent is reported to its peers' failure detectors. The peers drop the agent after
//     NodeTimeout if its node does not answer pings, and otherwise after Config.Timeout.
//   - An agent that was dropped is found again when either side tries to join, at the latest after Config.Rejoin. It
//     becomes a member up to 100 ms after its claims have arrived, because it must first refute its death.
//   - An agent that leaves announces it, and is dropped at once.
//   - Readiness and claims spread to connected agents. A disconnected agent keeps the last values that it received.
package gossip

import (
	"hash/fnv"
	"math/rand/v2"
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/membership"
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
	// Postpone, if set, may delay an event. It returns true if it will call tell later. The agent then receives all
	// changes up to that time in one event.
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
	// Random returns a number from 0 to n-1, and decides the order of messages. If it is nil, a fixed sequence is used.
	Random func(n int) int
}

const (
	// NodeTimeout is how long after its last message a node is dropped if it does not answer pings.
	NodeTimeout = memberlistTimeout + pingTime

	// memberlistTimeout is how long memberlist takes to declare an agent dead, and pingTime is the timeout of a ping.
	memberlistTimeout, pingTime = 600 * time.Millisecond, 200 * time.Millisecond
	// probeTime is the part of memberlistTimeout that passes before memberlist suspects the agent. The rest is longer
	// than the real suspicion in a small cluster, so that more joins fall into it.
	probeTime = 300 * time.Millisecond
	// maxRefutationTime is how long an agent may take to refute that it was declared dead.
	maxRefutationTime = 100 * time.Millisecond
)

// Members simulates the gossip among all agents.
type Members struct {
	Config
	// ids has the ID of each node that has ever had an agent, and names is its reverse.
	ids   map[string]nodeID
	names []string
	// agents has the agent of each node, by ID, or nil. numAgents counts them.
	agents    []*agent
	numAgents int
	// starts counts the agents that have ever started.
	starts int
	now    time.Time // see Config.Now
}

// nodeID numbers the nodes from 0, so that a memberlist is a slice, which needs no sorting.
type nodeID int

// New returns a gossip simulation in which no agent has started yet.
func New(c Config) *Members {
	if c.Random == nil {
		c.Random = rand.New(rand.NewPCG(1, 1)).IntN
	}
	return &Members{Config: c, ids: map[string]nodeID{}}
}

// Start adds the agent of the named node, with the readiness r. The agent knows no other members until SetPeers is
// called.
func (m *Members) Start(node string, r boundary.Readiness) {
	name := fnv.New64a()
	_, _ = name.Write([]byte(node))
	cfg := membership.Config{
		Node:      node,
		Timeout:   max(m.Timeout-memberlistTimeout, 0),
		Grace:     m.Grace - memberlistTimeout,
		Rejoin:    m.Rejoin,
		Readiness: r,
		Random:    rand.New(rand.NewPCG(name.Sum64(), uint64(m.time().UnixNano()))).IntN,
	}
	if cfg.Rejoin <= 0 {
		cfg.Rejoin = time.Minute
	}
	m.starts++
	a := &agent{
		members: m,
		id:      m.idOf(node),
		node:    node,
		serial:  m.starts,
		gossip:  membership.NewGossip(m.time(), cfg),
	}
	if m.agents[a.id] == nil {
		m.numAgents++
	}
	m.agents[a.id] = a
	a.advertise()
	a.carryOut()
	m.Changed()
}

func (m *Members) idOf(node string) nodeID {
	id, isKnown := m.ids[node]
	if !isKnown {
		id = nodeID(len(m.names))
		m.ids[node] = id
		m.names = append(m.names, node)
		m.agents = append(m.agents, nil)
	}
	return id
}

// agentOf returns the agent of the named node, or nil if the node has none.
func (m *Members) agentOf(node string) *agent {
	if id, isKnown := m.ids[node]; isKnown {
		return m.agents[id]
	}
	return nil
}

// input passes an input from the loop of the named node's agent to that agent's Gossip.
func (m *Members) input(node string, pass func(a *agent)) {
	if a := m.agentOf(node); a != nil {
		pass(a)
		a.carryOut()
	}
}

// SetPeers gives the agent of the named node the list of the cluster's nodes. The agent tries to join the listed nodes
// that are not members yet.
func (m *Members) SetPeers(node string, peers map[string]netip.Addr) {
	m.input(node, func(a *agent) {
		a.hasPeers = true
		a.gossip.SetPeers(m.time(), peers)
	})
}

// SetReadiness sets the readiness of the named node's agent. The new value at once enters that agent's own view, and is
// sent to each connected agent that counts the node as a member.
func (m *Members) SetReadiness(node string, r boundary.Readiness) {
	m.input(node, func(a *agent) { a.gossip.SetReadiness(m.time(), r) })
}

// Claim publishes which addresses the named node's agent now holds or has released. The claims spread to the members
// that the agent can reach, directly or through other members.
func (m *Members) Claim(node string, claims []boundary.Claim) {
	m.input(node, func(a *agent) { a.gossip.Claim(m.time(), claims) })
}

// Retry makes an agent try to join its missing peers now, instead of at the next Config.Rejoin interval.
func (m *Members) Retry(node string) {
	m.input(node, func(a *agent) { a.gossip.Rejoin(m.time()) })
}

// Stop removes the agent of the named node from the gossip. If isGraceful is set, the agents that the node can reach
// drop the member at once. If it is not set, they have to detect the failure, as after a crash.
func (m *Members) Stop(node string, isGraceful bool) {
	a := m.agentOf(node)
	if a == nil {
		return
	}
	a.stopTimer()
	m.agents[a.id] = nil
	m.numAgents--
	if isGraceful {
		a.announceLeave()
	}
	m.Changed()
}

// Changed must be called whenever an agent or the network may have changed. Each running agent starts a timeout for
// each member that has stopped responding, and cancels the timeout of each member that responds again.
func (m *Members) Changed() {
	for _, a := range m.agents {
		if !a.isRunning() {
			continue
		}
		a.scheduleDelivery() // The agent may have been paused.
		if a.gossip.IsIsolated() && m.Starting != nil && m.Witness != nil && m.Witness(a.node) {
			m.Starting(NodeTimeout, a.node+" reconnects", func() {})
		}
		a.probeMembers()
	}
}

func (m *Members) time() time.Time {
	if m.Now != nil {
		return m.Now()
	}
	return m.now.Add(time.Hour) // the detector treats the zero time as unset
}
