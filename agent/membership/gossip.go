package membership

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
)

// Config configures a Gossip.
type Config struct {
	// Node is the name of this agent's node.
	Node string
	// Timeout is how long a node counts as alive while its agent is down but the node replies to pings.
	Timeout time.Duration
	// Grace is how long such a node keeps its addresses; see Detector.SetGrace.
	Grace time.Duration
	// Rejoin is the interval between attempts to join the Nodes that are not members. It must be positive.
	Rejoin time.Duration
	// Readiness is this node's readiness until SetReadiness is called.
	Readiness boundary.Readiness
	// Random returns a number from 0 to n-1. It is the only source of randomness.
	Random func(n int) int
}

// Gossip decides which members and claims one agent sees, and which other agents it contacts. A member is a node in
// this agent's memberlist, including this node.
//
// The methods that take the current time are the inputs. After each input, the caller must carry out the result of
// TakeOutput, and must arrange to call Tick at the time that Deadline returns. A Gossip is not safe for concurrent use.
type Gossip struct {
	cfg      Config
	detector *Detector
	claims   Claims

	// now is the time of the current input.
	now    time.Time
	timers timerQueue
	output Output
	// pending has the function that continues with the result of each unfinished Request.
	pending       map[RequestID]func(Result)
	lastRequestID RequestID

	// nodes has the address of each Node, by name. It is nil until SetPeers is called, and the detector shares it.
	nodes map[string]netip.Addr
	// nodesByAddr is the reverse of nodes. A Node and its replacement may share an address.
	nodesByAddr map[netip.Addr][]string
	// peers has the gossip state of other nodes, by name. A node about which nothing is known has no entry. Only
	// setPeer may write peers and numMembers, so that the two stay consistent.
	peers      map[string]peer
	numMembers int

	own      ownMetadata
	rejoin   rejoinState
	deafness deafness
	// recentClaims has the claims of this node that wait for repeatClaims.
	recentClaims []boundary.Claim
	// lastEvent is the last result of TakeEvent. mustRepeatEvent is set if the next event is due even if it is equal.
	lastEvent       boundary.MembersEvent
	mustRepeatEvent bool

	// hasExchanged is set once a join has succeeded, and hasJoined once the initial join has finished.
	hasExchanged, hasJoined bool
	// isWatchingIncompatible is set while watchIncompatiblePeers is scheduled.
	isWatchingIncompatible bool
	isStopped              bool
}

// NewGossip returns the state of an agent that has just started. The agent contacts no other agent until SetPeers is
// called. Like memberlist, the caller must report this node itself to MemberAlive.
func NewGossip(now time.Time, cfg Config) *Gossip {
	g := &Gossip{
		cfg:     cfg,
		now:     now,
		pending: map[RequestID]func(Result){},
		peers:   map[string]peer{},
		own:     ownMetadata{readiness: cfg.Readiness},
	}
	g.detector = NewDetector(cfg.Node, cfg.Timeout, g.detectorSeams())
	g.detector.SetGrace(cfg.Grace)
	g.detector.SetOwnReadiness(cfg.Readiness)
	g.scheduleRejoin()
	return g
}

// Stop cancels all timers and requests, and prevents new ones. The Gossip still records members and passes on claims,
// because memberlist runs until it has announced that this node leaves.
func (g *Gossip) Stop(now time.Time) {
	g.now = now
	g.isStopped = true
	g.timers = timerQueue{}
	clear(g.pending)
}

// HasJoined reports whether the initial join has finished.
func (g *Gossip) HasJoined() bool { return g.hasJoined }

// IsIsolated reports whether this node has lost its network and has not resynchronised with another agent since.
func (g *Gossip) IsIsolated() bool { return g.detector.IsIsolated() }

// detectorSeams turns the calls of the failure detector into timers and outputs.
func (g *Gossip) detectorSeams() Seams {
	return Seams{
		Now:   func() time.Time { return g.now },
		After: func(d time.Duration, f func()) { g.after(d, f) },
		Ping: func(name string, done func(bool)) {
			g.request(Ping, Target{name, g.lastAddressOf(name)}, func(r Result) { done(r.OK) })
		},
		PingThroughSwitch: func(name string, done func(SwitchResult)) {
			g.request(PingThroughSwitch, Target{Node: name}, func(r Result) { done(r.Switch) })
		},
		Witness: func(done func(UpstreamResult)) {
			g.request(ProbeWitnesses, Target{}, func(r Result) { done(r.Upstream) })
		},
		Join: func(name string) {
			if addr, isNode := g.nodes[name]; isNode {
				g.request(Reconnect, Target{name, addr}, func(Result) {})
			}
		},
		Warn:    g.warnAll,
		Sharing: func() int { return g.numMembers },
		Random:  g.cfg.Random,
		Changed: g.markChanged,
		Dead:    g.recordDeath,
	}
}

// warnAll warns the members that the named node has stopped replying. Each gets its own message, because gossip is
// slower.
func (g *Gossip) warnAll(silentNode string) {
	for _, to := range g.otherNodesWhere(func(p peer) bool { return p.isMember }) {
		g.output.Warnings = append(g.output.Warnings, Warning{To: to, SilentNode: silentNode})
	}
}

// ReceiveWarning handles another agent's Warning about silentNode.
func (g *Gossip) ReceiveWarning(now time.Time, silentNode string) {
	g.now = now
	g.detector.Warned(silentNode)
}
