// Package membership decides which nodes are alive ([Detector]), and stores the claims for addresses ([Claims]).
// [Gossip] combines both with all other decisions of an agent's gossip. Like the agent's loop, the package has no
// goroutine, clock or I/O of its own. README.md describes its parts.
//
// The gossip library reports only that an agent does not respond. That agent may be restarting while its node still
// forwards, its node may be down, or this node may have lost its network. Pings distinguish these cases:
//
//	          Lost                no ping reply
//	alive ──────────▶ suspected ────────────────▶ dead
//	  ▲                 │ timeout                  ▲ no ping reply, or after 5 minutes
//	  │                 └────────▶ unattended ─────┘
//	  └──────── Heard, in any state
//
// Suspected members still count as alive. A missing ping reply shows that a node is dead only if this node can reach
// others; see Detector.survey. An unattended node may keep its addresses for a while; see silent.go. A
// suspected node whose switch has stopped may become unattended before the timeout; see switches.go.
package membership

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Seams holds the functions through which a Detector uses the clock and the network. These functions must not call the
// Detector, or a callback that they were given, before they return.
type Seams struct {
	Now   func() time.Time
	After func(d time.Duration, f func())
	// Ping sends ICMP echo requests to node until it replies, for at most 200 ms.
	Ping func(node string, done func(replied bool))
	// PingThroughSwitch is like Ping, but sends the requests through the Open vSwitch of node. It may be nil.
	PingThroughSwitch func(node string, done func(SwitchResult))
	// Witness tests whether this node can reach its router, or an API server that does not run on a node.
	Witness func(done func(UpstreamResult))
	// Join tries to exchange the full gossip state with the agent on node.
	Join func(node string)
	// Warn tells the other agents that node did not reply to a ping, which makes them call Detector.Warned.
	Warn func(node string)
	// Sharing returns the number of members among which the pings are shared; see Detector.IsMyTurn.
	Sharing func() int
	// Random returns a number from 0 to n-1.
	Random func(n int) int
	// Changed is called when the membership or the result of Describe may have changed. Dead is called before Changed
	// when a member stops counting as alive.
	Changed func()
	Dead    func(node string)
}

// memberState is a Detector's view of another node: alive, suspected, unattended or dead. A suspected node's agent has
// stopped responding to gossip. An unattended node still replies to pings, but its agent has been silent for longer
// than the timeout. The package comment shows the transitions.
type memberState int

const (
	dead memberState = iota
	alive
	suspected
	unattended
)

// member is a Detector's record of another node.
type member struct {
	name  string
	state memberState
	// pingable is set once the node has replied to a ping. A firewall may block pings permanently.
	pingable bool
	// deadline is when the state suspected or unattended expires. For a dead member, it is when the attempts to rejoin
	// it stop.
	deadline time.Time
	// busy is set while a ping or a survey for this member is under way.
	busy bool
	// pingDue makes the next probe ping the member, even if it is not this agent's turn.
	pingDue bool
	// maybePartitioned is set if this node could not trust its own connectivity while the member was suspected. The
	// other nodes may then have considered this node dead.
	maybePartitioned bool
	// unconfirmed is set if no other node replied to pings either while this member was suspected.
	unconfirmed bool
	// switchResult is the result of the last ping through the member's switch. graceEnd is when an unattended member
	// stops keeping its addresses; see Detector.SetGrace.
	switchResult SwitchResult
	graceEnd     time.Time
	// switchCheck tracks whether the node's Open vSwitch forwards.
	switchCheck switchCheck
	// isHearsay is set while this agent relies on other agents to tell whether the member's switch forwards.
	isHearsay bool
	// nextExchange is when this agent next asks another agent about that, and exchangeDelay is the last pause.
	nextExchange  time.Time
	exchangeDelay time.Duration
	// reportedDoubt is the last result of Detector.mayStillHold that was reported through Seams.Changed.
	reportedDoubt bool
}

const (
	fastTick = 200 * time.Millisecond
	// slowTick is the interval between probes while no member is suspected. Otherwise it is fastTick.
	slowTick = 500 * time.Millisecond
	// maxUnattendedTime limits how long a node without an agent is assumed to forward traffic, unless the grace is
	// longer.
	maxUnattendedTime = 5 * time.Minute
	// rejoinPeriod is how long agents keep trying to join a dead member on each tick. If the member was only
	// partitioned, two nodes hold its addresses until the agents reconnect.
	rejoinPeriod = 15 * time.Minute
	// On each tick, about targetPingers agents ping a suspected member, and about targetJoiners+1 try to join it.
	targetPingers, targetJoiners = 10, 2
)

// Detector is the failure detector of one agent. It decides which other nodes are alive, from gossip events and pings.
type Detector struct {
	seams   Seams
	self    string
	timeout time.Duration
	grace   time.Duration // see SetGrace
	peers   map[string]netip.Addr
	// members has all known members. watched is the subset that is suspected, unattended or recently dead.
	members, watched map[string]*member
	// nextTick is when tick is scheduled to run, or zero if it is not.
	nextTick time.Time
	network  networkState
	missed   bool
	// rejoiningUntil is the time until which isRejoining is true.
	rejoiningUntil time.Time
	// isOwnSwitchDown and ownSwitchTrustedAt are set by SetOwnReadiness.
	isOwnSwitchDown    bool
	ownSwitchTrustedAt time.Time
}

// NewDetector returns a Detector for the agent on localNode. The Detector knows no other nodes yet. The timeout is how
// long another node still counts as alive while it replies to pings but its agent is unresponsive.
func NewDetector(localNode string, timeout time.Duration, seams Seams) *Detector {
	return &Detector{seams: seams, self: localNode, timeout: timeout, members: map[string]*member{},
		watched: map[string]*member{}}
}

// SetPeers sets the addresses of all Nodes, by name. The Detector keeps the map, so the caller must not modify it.
func (d *Detector) SetPeers(peers map[string]netip.Addr) { d.peers = peers }

// Heard records that the agent on the named node responds to gossip, and marks that node as alive.
func (d *Detector) Heard(name string) {
	was := d.members[name]
	if name == d.self || (was != nil && was.state == alive) {
		return
	}
	if !d.hearsAnyAgent() && len(d.watchedWhere(d.isDoubted)) > 0 {
		d.rejoiningUntil = d.seams.Now().Add(recoveryPeriod)
	}
	m := &member{name: name, state: alive} // a new value, so that late replies about the old one are ignored
	d.members[name] = m
	delete(d.watched, name)
	if was != nil {
		m.pingable = was.pingable
		d.missed = d.missed || was.maybePartitioned
		m.switchCheck.hasReplied = was.switchCheck.hasReplied
		if was.switchCheck.isRunning {
			d.CheckSwitch(name)
		}
	}
	if was == nil || was.state != suspected || !m.pingable {
		d.checkPingable(m, time.Second)
	}
	d.seams.Changed()
}

// checkPingable pings the member m to learn whether its node replies to pings at all. Without a reply, it tries again
// after retryAfter, because a newly booted node may block pings until its agent has allowed them. The delay doubles
// each time. The retries stop when the delay reaches a minute, or when the member is no longer in the state alive.
func (d *Detector) checkPingable(m *member, retryAfter time.Duration) {
	d.seams.Ping(m.name, func(replied bool) {
		m.pingable = m.pingable || replied
		if replied || retryAfter >= time.Minute {
			return
		}
		d.seams.After(retryAfter, func() {
			if d.members[m.name] == m && m.state == alive {
				d.checkPingable(m, 2*retryAfter)
			}
		})
	})
}

// Left makes the Detector forget the named node. Call it when the node's agent has announced that it is leaving, or
// when the Node object was deleted.
func (d *Detector) Left(name string) {
	if d.members[name] != nil {
		delete(d.members, name)
		delete(d.watched, name)
		d.seams.Changed()
	}
}

// Lost records that the agent on the named node has stopped responding to gossip. If the node was in the state alive,
// it becomes suspected of having failed, and is probed at once.
func (d *Detector) Lost(name string) {
	if m := d.members[name]; m != nil && m.state == alive {
		d.watch(m, suspected)
		m.pingDue = true
		d.probe(m)
		d.seams.Changed()
	}
}

// Adopt adds the named node to the Detector, after another agent has reported that the node's agent does not respond.
// This is how a starting agent learns about nodes that are not gossiping. Adopt does nothing if the node is already
// known.
//
// If isUnattended is false, the node is suspected of having failed, but still counts as alive. If isUnattended is true,
// the node no longer counts as alive: it replies to pings, but its agent has been silent for longer than the timeout.
func (d *Detector) Adopt(name string, isUnattended bool) {
	if d.members[name] != nil || name == d.self {
		return
	}
	m := &member{name: name, state: suspected, pingable: isUnattended, isHearsay: !isUnattended}
	if isUnattended {
		m.state = unattended
	}
	d.watch(m, m.state)
	m.graceEnd = time.Time{} // see AdoptGrace
	d.checkPingable(m, time.Minute)
}

// Await finds out by ping which Nodes are alive. A starting agent calls it if there is no other agent to ask.
//
// A lack of gossip does not prove that a node is down. Await therefore adds each unknown Node as suspected, a state
// that still counts as alive, and pings it. It skips a Node that has the same address as this node, or as a node whose
// agent responds.
//
// Await calls the function done once the first ping of each added node has been evaluated. That call may happen before
// Await returns.
func (d *Detector) Await(done func()) {
	pending := 1
	finish := func() {
		pending--
		if pending == 0 {
			done()
		}
	}
	taken := map[netip.Addr]bool{d.peers[d.self]: true}
	for name, m := range d.members { //determinism:ignore it is a set
		taken[d.peers[name]] = taken[d.peers[name]] || m.state == alive
	}
	for _, name := range slices.Sorted(maps.Keys(d.peers)) {
		was := d.members[name]
		known := was != nil && (was.state != suspected || was.pingable)
		if name == d.self || known {
			continue
		}
		if taken[d.peers[name]] { // a Node that was replaced: its successor would reply to the pings
			d.Left(name)
			continue
		}
		m := &member{name: name, busy: true}
		d.watch(m, suspected)
		pending++
		d.seams.Ping(name, func(replied bool) {
			m.pingable = replied
			if replied || !d.watches(m) {
				m.busy = false
				finish()
				return
			}
			d.survey(name, true, func(r reachability) {
				m.busy = false
				m.unconfirmed = r == upstreamOnly
				if r == connected && d.watches(m) {
					d.declare(m, dead)
				}
				finish()
			})
		})
	}
	finish()
}

// Warned handles another agent's report that the named node did not reply to a ping. If this agent suspects the node
// too, it probes the node at once. An agent never declares a node dead on another agent's report alone.
func (d *Detector) Warned(name string) {
	if m := d.watched[name]; m != nil && m.state == suspected && !d.network.isolated {
		m.pingDue = true
		d.probe(m)
	}
}

// IsWatched reports whether the Detector is trying to regain contact with the agent on the named node. The Detector
// tries from the moment that the agent stops responding to gossip, and continues for a while after it has declared the
// node dead.
func (d *Detector) IsWatched(name string) bool { return d.watched[name] != nil }

// IsIsolated reports whether this node has lost its network and has not resynchronised with another agent since.
func (d *Detector) IsIsolated() bool { return d.network.needsResync }

// Suspected returns the sorted names of the nodes that still count as alive, although their agents do not respond to
// gossip.
func (d *Detector) Suspected() []string { return d.namesIn(suspected) }

func (d *Detector) isSuspected(name string) bool {
	m := d.watched[name]
	return m != nil && m.state == suspected
}

// Unattended returns the sorted names of the nodes that reply to pings, but whose agents have been unresponsive for
// longer than the timeout.
func (d *Detector) Unattended() []string { return d.namesIn(unattended) }

func (d *Detector) namesIn(s memberState) []string {
	return d.watchedWhere(func(m *member) bool { return m.state == s })
}

// watchedWhere returns the sorted names of the unresponsive members for which matches returns true.
func (d *Detector) watchedWhere(matches func(*member) bool) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(d.watched)) {
		if matches(d.watched[name]) {
			names = append(names, name)
		}
	}
	return names
}

// Describe copies the Detector's state into the fields Isolated, Silent, Unattended, Forwarding, Unreachable and Missed
// of the event e. Missed says that other nodes may have considered this node dead since the previous call.
func (d *Detector) Describe(e *boundary.MembersEvent) {
	e.Isolated, e.Unattended = d.network.needsResync, d.Unattended()
	e.Silent = d.Suspected()
	e.Forwarding = d.watchedWhere(d.keepsAddresses)
	e.Unreachable = d.watchedWhere(d.isUnreachable)
	e.Switchless = d.watchedWhere(func(m *member) bool {
		return m.state == unattended && m.switchResult == SwitchStopped
	})
	e.Missed = d.missed
	d.missed = false
}

// IsMyTurn randomly decides whether this agent performs a task that only a few agents need to do, such as a ping. If
// all agents call it, about targetPingers (10) of them get true. In a cluster with no more agents than that, it always
// returns true.
func (d *Detector) IsMyTurn() bool { return d.seams.Random(max(d.seams.Sharing(), 1)) < targetPingers }

// MaybeJoin randomly decides whether to contact the agent on the named node and, if so, tries to exchange the gossip
// state with it. The probability is 3/(N+1) for N Nodes, so that few agents try at once. The other agents learn the
// result by gossip. MaybeJoin does nothing for a node that was not passed to SetPeers.
func (d *Detector) MaybeJoin(name string) {
	if _, known := d.peers[name]; known && d.seams.Random(len(d.peers)+1) <= targetJoiners {
		d.seams.Join(name)
	}
}

// watches reports whether m is still the current record of its node in d.watched, the map of nodes whose agents do not
// respond. Callbacks use this check to ignore replies that arrive after the record was replaced or removed.
func (d *Detector) watches(m *member) bool { return d.watched[m.name] == m }

// watch starts to monitor the member m, a node whose agent does not respond. It sets the member's state to s, which
// must not be alive, and sets the time at which that state expires. It also schedules a run of Detector.tick, which
// checks such members.
func (d *Detector) watch(m *member, s memberState) {
	now := d.seams.Now()
	m.state = s
	switch s {
	case suspected:
		m.deadline = now.Add(d.timeout)
	case unattended:
		m.graceEnd = now.Add(d.grace - d.timeout)
		m.deadline = now.Add(max(maxUnattendedTime, d.grace))
	default:
		m.deadline = now.Add(rejoinPeriod)
	}
	d.members[m.name] = m
	d.watched[m.name] = m
	d.tickFor(m)
}

func (d *Detector) tickFor(m *member) {
	if m.state == suspected {
		d.tickIn(fastTick)
	} else {
		d.tickIn(slowTick)
	}
}

// tickIn schedules the method tick to run after the given delay, unless a run is already scheduled by then.
func (d *Detector) tickIn(wait time.Duration) {
	at := d.seams.Now().Add(wait)
	if !d.nextTick.IsZero() && !at.Before(d.nextTick) {
		return
	}
	d.nextTick = at
	d.seams.After(wait, func() {
		if d.nextTick.Equal(at) {
			d.nextTick = time.Time{}
			d.tick()
		}
	})
}

// tick is the Detector's periodic step. It probes the nodes whose agents do not respond, and may try to contact these
// agents again. It forgets a node that no longer counts as alive, once the node's deadline has passed or its Node
// object is gone. While this node has lost its own network, tick only tries to reconnect.
func (d *Detector) tick() {
	if d.network.needsResync {
		d.reconnect()
		d.tickIn(fastTick)
	}
	if d.network.isolated {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(d.watched)) {
		m := d.watched[name]
		_, isPeer := d.peers[name]
		expired := !d.seams.Now().Before(m.deadline) && !d.mayStillHold(m)
		if m.state != suspected && (!isPeer || expired) {
			d.forget(m)
			continue
		}
		d.reportDoubt(m)
		d.probe(m)
		d.MaybeJoin(name) // the gossip library stops contacting a member that it considers dead
		d.tickFor(m)
	}
	d.checkHearsay()
}

func (d *Detector) forget(m *member) {
	delete(d.members, m.name)
	delete(d.watched, m.name)
	if m.state == unattended || m.reportedDoubt {
		d.seams.Changed()
	}
}

// probe pings the member m, a node whose agent does not respond, and updates the member's state from the result. It
// does nothing if no ping is due.
//
// A node is suspected from the moment that its agent stops responding until the timeout expires. All agents ping the
// node at the start and at the end of that period. In between, only a random few agents ping it, and an agent that gets
// no reply warns the others. A node that has never replied to a ping is probed only at the end of the period.
func (d *Detector) probe(m *member) {
	if m.busy || m.state == dead || d.network.isolated {
		return
	}
	expired := !d.seams.Now().Before(m.deadline)
	routine := !m.pingDue && !expired
	if !expired && !m.pingable {
		return
	}
	if routine && m.state == suspected && !m.maybePartitioned && !d.IsMyTurn() {
		return
	}
	m.busy = true
	m.pingDue = false
	d.seams.Ping(m.name, func(replied bool) {
		m.busy = false
		switch {
		case !d.watches(m) || d.network.isolated:
		case !replied:
			d.handleNoReply(m, expired, routine)
		case expired && m.state == suspected:
			m.pingable = true
			d.probeSwitch(m, func() { d.declare(m, unattended) })
		case m.state == unattended:
			d.probeSwitch(m, func() { d.reportDoubt(m) })
		case m.switchCheck.hasReplied:
			d.probeSwitch(m, func() { d.judgeSwitch(m, routine) })
		}
	})
}

// handleNoReply is called after the member m, another node, has failed to reply to a ping. It tests this node's own
// connectivity, and declares m dead unless the test points to a local network problem.
//
// pastDeadline is true if the timeout of the member's state has expired. In that case, only a complete loss of this
// node's network prevents the declaration. If warnOthers is true and m still counted as alive, the other agents are
// told about the missing reply first.
func (d *Detector) handleNoReply(m *member, pastDeadline, warnOthers bool) {
	m.busy = true
	d.survey(m.name, pastDeadline, func(r reachability) {
		m.busy = false
		m.unconfirmed = m.unconfirmed || r == upstreamOnly
		switch {
		case !d.watches(m) || d.network.isolated:
		case r == isolated:
			d.isolate()
		case !pastDeadline && (r == upstreamOnly || d.seams.Now().Before(d.network.recoveredAt)):
			m.maybePartitioned = true
		default:
			if warnOthers && m.state == suspected {
				d.seams.Warn(m.name)
			}
			d.declare(m, dead)
		}
	})
}

// declare records that the member m no longer counts as alive, and calls the callbacks Seams.Dead and Seams.Changed.
// The new state s is either dead, or unattended (the node replies to pings, but its agent has timed out).
func (d *Detector) declare(m *member, s memberState) {
	d.watch(m, s)
	m.reportedDoubt = d.mayStillHold(m)
	d.seams.Dead(m.name)
	d.seams.Changed()
}
