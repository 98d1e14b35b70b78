// Package membership decides which nodes are alive, and keeps the claims for addresses. Like the agent's loop, it has
// no goroutine, clock or I/O of its own, so real agents (agent/shell) and simulated ones (sim/gossip) run the same
// code.
//
// The gossip library reports only that an agent does not answer. That agent may be restarting while its node forwards,
// its node may be off, or this node may have lost its network. Pings tell these cases apart:
//
//	          Lost              no ping reply
//	heard ──────────▶ silent ──────────────────▶ dead
//	  ▲                 │ Timeout                 ▲ no ping reply, or after 5 minutes
//	  │                 └────────▶ unattended ────┘
//	  └──────── Heard, in any state
//
// Heard and silent members count as alive. A missing reply is evidence only if this node reaches others, see survey.
package membership

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Seams are the effects of a Detector. No seam may call the Detector, or a function that it was given, before it has
// returned.
type Seams struct {
	Now   func() time.Time
	After func(d time.Duration, f func())
	// Ping sends echo requests to a node until it replies, for at most 200 ms.
	Ping func(node string, done func(replied bool))
	// Witness tests whether this node reaches its router, or an API server outside the nodes.
	Witness func(done func(Testimony))
	// Join tries to exchange the state of the gossip with the agent of a node.
	Join func(node string)
	// Warn has the other agents call Warned.
	Warn func(node string)
	// Sharing returns how many members take turns to ping.
	Sharing func() int
	// Random returns a number from 0 to n-1.
	Random func(n int) int
	// Changed is called when Describe has something new. Dead is called first for a member that stops counting.
	Changed func()
	Dead    func(node string)
}

type memberState int

const (
	dead memberState = iota
	alive
	suspected
	unattended
)

// member is what a Detector knows about another node.
type member struct {
	name  string
	state memberState
	// pingable is set once the node has replied to a ping. A firewall may block pings for good.
	pingable bool
	// deadline ends a silence, and then the time as unattended. A dead member is joined until then.
	deadline time.Time
	// busy is set while a ping or a survey for this member is under way.
	busy bool
	// pingDue is set if the next tick must ping it, whosever turn that is.
	pingDue bool
	// maybePartitioned is set if this node has reached no other one during the silence, so that others may count it as dead.
	maybePartitioned bool
}

const (
	fastTick = 200 * time.Millisecond
	// slowTick is used while no member is silent.
	slowTick = 500 * time.Millisecond
	// maxUnattendedTime bounds how long a node without an agent is assumed to forward.
	maxUnattendedTime = 5 * time.Minute
	// rejoinPeriod is how long agents keep trying to join a dead member in each tick. If it was only cut off, two nodes
	// hold its addresses until the agents have found each other.
	rejoinPeriod = 15 * time.Minute
	// About this many agents ping a silent member in each tick, and try to join it.
	targetPingers, targetJoiners = 10, 2
)

// Detector is the failure detector of one agent.
type Detector struct {
	seams   Seams
	self    string
	timeout time.Duration
	peers   map[string]netip.Addr
	// members has the heard and the watched members. watched has those that are silent, unattended or recently dead.
	members, watched map[string]*member
	// nextTick is when tick runs, or zero.
	nextTick time.Time
	network  networkState
	missed   bool
}

// NewDetector returns a detector that knows no members. An agent may be away for timeout while its node replies.
func NewDetector(self string, timeout time.Duration, seams Seams) *Detector {
	return &Detector{seams: seams, self: self, timeout: timeout, members: map[string]*member{},
		watched: map[string]*member{}}
}

// SetPeers says which Nodes exist. The Detector keeps the map.
func (d *Detector) SetPeers(peers map[string]netip.Addr) { d.peers = peers }

// Heard records that the agent of a node answers.
func (d *Detector) Heard(name string) {
	was := d.members[name]
	if name == d.self || (was != nil && was.state == alive) {
		return
	}
	m := &member{name: name, state: alive} // a new value, so that late replies about the old one change nothing
	d.members[name] = m
	delete(d.watched, name)
	if was != nil {
		m.pingable = was.pingable
		d.missed = d.missed || was.maybePartitioned
	}
	if was == nil || was.state != suspected || !m.pingable {
		d.checkPingable(m, time.Second)
	}
	d.seams.Changed()
}

// checkPingable finds out whether a node replies to pings. One that has just booted may do so only after its agent has let
// them in.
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

// Left records that an agent has said that it leaves, or that its Node is gone.
func (d *Detector) Left(name string) {
	if d.members[name] != nil {
		delete(d.members, name)
		delete(d.watched, name)
		d.seams.Changed()
	}
}

// Lost records that the agent of a member has stopped answering.
func (d *Detector) Lost(name string) {
	if m := d.members[name]; m != nil && m.state == alive {
		d.watch(m, suspected)
		m.pingDue = true
		d.probe(m)
	}
}

// Adopt has an agent that starts watch a member that another agent reports as silent, or as unattended.
func (d *Detector) Adopt(name string, isUnattended bool) {
	if d.members[name] != nil || name == d.self {
		return
	}
	m := &member{name: name, state: suspected, pingable: isUnattended}
	if isUnattended {
		m.state = unattended
	}
	d.watch(m, m.state)
	d.checkPingable(m, time.Minute)
}

// Await is for an agent that starts and finds no agent that could tell it who is alive. Not having heard of a node is
// no evidence, so all other peers count as silent until pings show that they are dead. Await calls done after the first
// ping of each, which may be at once.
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
		if name == d.self || was != nil && (was.state != suspected || was.pingable) {
			continue
		}
		if taken[d.peers[name]] { // a Node that was replaced: the replies would be those of its successor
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
				if r == connected && d.watches(m) {
					d.declare(m, dead)
				}
				finish()
			})
		})
	}
	finish()
}

// Warned has a silent member pinged now, because another agent got no reply. No node is dead by hearsay.
func (d *Detector) Warned(name string) {
	if m := d.watched[name]; m != nil && m.state == suspected && !d.network.isolated {
		m.pingDue = true
		d.probe(m)
	}
}

// IsWatched reports whether a member has stopped answering recently.
func (d *Detector) IsWatched(name string) bool { return d.watched[name] != nil }

// IsIsolated reports whether this node has lost its network, and has not caught up with another agent since.
func (d *Detector) IsIsolated() bool { return d.network.needsResync }

// Silent returns the members that do not answer, and still count as alive, sorted.
func (d *Detector) Silent() []string { return d.namesIn(suspected) }

// Unattended returns the nodes that reply to pings, and whose agents have been away for longer than the timeout,
// sorted.
func (d *Detector) Unattended() []string { return d.namesIn(unattended) }

func (d *Detector) namesIn(s memberState) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(d.watched)) {
		if d.watched[name].state == s {
			names = append(names, name)
		}
	}
	return names
}

// Describe sets the fields Isolated, Unattended and Missed of an event. It reports Missed only once.
func (d *Detector) Describe(e *boundary.MembersEvent) {
	e.Isolated, e.Unattended = d.network.needsResync, d.Unattended()
	e.Missed = d.missed
	d.missed = false
}

// IsMyTurn reports whether this agent is, this time, one of the few that do something for all.
func (d *Detector) IsMyTurn() bool { return d.seams.Random(max(d.seams.Sharing(), 1)) < targetPingers }

// JoinByTurn tries to join a peer if it is this agent's turn. The others hear of the result by gossip.
func (d *Detector) JoinByTurn(name string) {
	if _, known := d.peers[name]; known && d.seams.Random(len(d.peers)+1) <= targetJoiners {
		d.seams.Join(name)
	}
}

func (d *Detector) watches(m *member) bool { return d.watched[m.name] == m }

// watch begins a state other than heard.
func (d *Detector) watch(m *member, s memberState) {
	length := map[memberState]time.Duration{suspected: d.timeout, unattended: maxUnattendedTime, dead: rejoinPeriod}[s]
	m.state, m.deadline = s, d.seams.Now().Add(length)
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

// tickIn has tick run after a time, unless it runs earlier.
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
		if m.state != suspected && (!isPeer || !d.seams.Now().Before(m.deadline)) {
			d.forget(m)
			continue
		}
		d.probe(m)
		d.JoinByTurn(name) // the gossip library forgets a member that it has given up
		d.tickFor(m)
	}
}

func (d *Detector) forget(m *member) {
	delete(d.members, m.name)
	delete(d.watched, m.name)
	if m.state == unattended {
		d.seams.Changed()
	}
}

// probe pings a watched member, if that is due. All agents ping when a silence begins and ends. In between they take
// turns, and the one that gets no reply warns the others.
func (d *Detector) probe(m *member) {
	if m.busy || m.state == dead || d.network.isolated {
		return
	}
	expired := !d.seams.Now().Before(m.deadline)
	routine := !m.pingDue && !expired
	if !expired && (!m.pingable || (routine && m.state == suspected && !m.maybePartitioned && !d.IsMyTurn())) {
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
			d.declare(m, unattended)
		}
	})
}

// handleNoReply decides about a member whose node has not replied.
func (d *Detector) handleNoReply(m *member, expired, warn bool) {
	m.busy = true
	d.survey(m.name, expired, func(r reachability) {
		m.busy = false
		switch {
		case !d.watches(m) || d.network.isolated:
		case r == isolated:
			d.isolate()
		case !expired && (r == upstreamOnly || d.seams.Now().Before(d.network.recoveredAt)):
			m.maybePartitioned = true
		default:
			if warn && m.state == suspected {
				d.seams.Warn(m.name)
			}
			d.declare(m, dead)
		}
	})
}

// declare ends a silence.
func (d *Detector) declare(m *member, s memberState) {
	d.watch(m, s)
	d.seams.Dead(m.name)
	d.seams.Changed()
}
