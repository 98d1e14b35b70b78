// Package membership decides which nodes are alive ([Detector]), and stores the claims for addresses ([Claims]). Like
// the agent's loop, it has no goroutine, clock or I/O of its own, so real agents (agent/shell) and simulated ones
// (sim/gossip) run the same code.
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
// others; see Detector.survey.
package membership

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Seams holds the functions through which a Detector uses the clock and the network. They must not call back
// synchronously, either into the Detector or through a callback argument.
type Seams struct {
	Now   func() time.Time
	After func(d time.Duration, f func())
	// Ping sends ICMP echo requests to node until it replies, for at most 200 ms.
	Ping func(node string, done func(replied bool))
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

// memberState is the state of another node, as in the diagram in the package comment.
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
}

const (
	fastTick = 200 * time.Millisecond
	// slowTick is the interval between probes while no member is suspected. Otherwise it is fastTick.
	slowTick = 500 * time.Millisecond
	// maxUnattendedTime limits how long a node without an agent is assumed to forward traffic.
	maxUnattendedTime = 5 * time.Minute
	// rejoinPeriod is how long agents keep trying to join a dead member on each tick. If the member was only
	// partitioned, two nodes hold its addresses until the agents reconnect.
	rejoinPeriod = 15 * time.Minute
	// On each tick, about targetPingers agents ping a suspected member, and about targetJoiners+1 try to join it.
	targetPingers, targetJoiners = 10, 2
)

// Detector is the failure detector of one agent.
type Detector struct {
	seams   Seams
	self    string
	timeout time.Duration
	peers   map[string]netip.Addr
	// members has all known members. watched is the subset that is suspected, unattended or recently dead.
	members, watched map[string]*member
	// nextTick is when tick is scheduled to run, or zero if it is not.
	nextTick time.Time
	network  networkState
	missed   bool
}

// NewDetector returns a Detector without members for the node self. timeout is how long an agent may be unresponsive
// while its node replies to pings, before the node stops counting as alive.
func NewDetector(self string, timeout time.Duration, seams Seams) *Detector {
	return &Detector{seams: seams, self: self, timeout: timeout, members: map[string]*member{},
		watched: map[string]*member{}}
}

// SetPeers sets the addresses of all Nodes, by name. The Detector keeps the map, so the caller must not modify it.
func (d *Detector) SetPeers(peers map[string]netip.Addr) { d.peers = peers }

// Heard records that the agent on the node name responds to gossip, and marks the member as alive.
func (d *Detector) Heard(name string) {
	was := d.members[name]
	if name == d.self || (was != nil && was.state == alive) {
		return
	}
	m := &member{name: name, state: alive} // a new value, so that late replies about the old one are ignored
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

// checkPingable pings m to learn whether it replies to pings at all. It retries with a delay that doubles from
// retryAfter until it reaches a minute, because a newly booted node may block pings until its agent has allowed them.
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

// Left removes the member name, because its agent has announced that it is leaving or its Node was deleted.
func (d *Detector) Left(name string) {
	if d.members[name] != nil {
		delete(d.members, name)
		delete(d.watched, name)
		d.seams.Changed()
	}
}

// Lost records that the agent on the node name has stopped responding to gossip. An alive member becomes suspected, and
// is probed at once.
func (d *Detector) Lost(name string) {
	if m := d.members[name]; m != nil && m.state == alive {
		d.watch(m, suspected)
		m.pingDue = true
		d.probe(m)
	}
}

// Adopt adds the member name as suspected, or as unattended, on the report of another agent. A starting agent uses it
// to learn about members that are not gossiping. It does nothing if the member is already known.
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

// Await initialises the members when a starting agent finds no other agent to learn them from. A lack of gossip does
// not prove that a node is down, so each unknown peer counts as suspected until a ping shows that it is dead. Await
// calls done once the first ping of each peer has been evaluated, which may be synchronously.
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
				if r == connected && d.watches(m) {
					d.declare(m, dead)
				}
				finish()
			})
		})
	}
	finish()
}

// Warned probes the suspected member name now, because another agent got no ping reply from it. An agent never declares
// a node dead on another agent's report alone.
func (d *Detector) Warned(name string) {
	if m := d.watched[name]; m != nil && m.state == suspected && !d.network.isolated {
		m.pingDue = true
		d.probe(m)
	}
}

// IsWatched reports whether the member name is suspected, unattended or recently dead.
func (d *Detector) IsWatched(name string) bool { return d.watched[name] != nil }

// IsIsolated reports whether this node has lost its network and has not resynchronised with another agent since.
func (d *Detector) IsIsolated() bool { return d.network.needsResync }

// Suspected returns the sorted names of the suspected members, whose agents do not respond but which still count as
// alive.
func (d *Detector) Suspected() []string { return d.namesIn(suspected) }

// Unattended returns the sorted names of the nodes that reply to pings, but whose agents have been unresponsive for
// longer than the timeout.
func (d *Detector) Unattended() []string { return d.namesIn(unattended) }

func (d *Detector) namesIn(s memberState) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(d.watched)) {
		if d.watched[name].state == s {
			names = append(names, name)
		}
	}
	return names
}

// Describe sets the fields Isolated, Unattended and Missed of e. It then clears its own Missed flag, so that each
// occurrence is reported once.
func (d *Detector) Describe(e *boundary.MembersEvent) {
	e.Isolated, e.Unattended = d.network.needsResync, d.Unattended()
	e.Missed = d.missed
	d.missed = false
}

// IsMyTurn randomly decides whether this agent performs a task that only a few agents need to do, such as a ping. It
// returns true for about targetPingers of the members, and always in a smaller cluster.
func (d *Detector) IsMyTurn() bool { return d.seams.Random(max(d.seams.Sharing(), 1)) < targetPingers }

// MaybeJoin tries to join the known peer name with probability 3/(peers+1), so that few agents try at once. The others
// learn the result by gossip.
func (d *Detector) MaybeJoin(name string) {
	if _, known := d.peers[name]; known && d.seams.Random(len(d.peers)+1) <= targetJoiners {
		d.seams.Join(name)
	}
}

// watches reports whether m is still the current, watched record of its node. Callbacks use it to ignore late replies.
func (d *Detector) watches(m *member) bool { return d.watched[m.name] == m }

// watch puts m into the state s, which must not be alive, sets the deadline for that state, and schedules a tick.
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

// tickIn schedules tick to run after wait, unless it is already scheduled to run earlier.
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

// tick probes the watched members and tries to rejoin them. It removes the unattended and dead members whose deadline
// has passed or whose Node is gone.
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
		d.MaybeJoin(name) // the gossip library stops contacting a member that it considers dead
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

// probe pings the watched member m, if a ping is due, and updates its state from the result. All agents ping when a
// suspicion begins and when it expires. In between, a random few do, and an agent that gets no reply warns the others.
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
			d.declare(m, unattended)
		}
	})
}

// handleNoReply runs a survey after m failed to reply to a ping. It declares m dead, unless the survey points to a
// problem with this node's own network. expired is true if m's deadline has passed. If warn is true, the other agents
// are warned before a suspected member is declared dead.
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

// declare moves m to the state s, dead or unattended, and reports that it no longer counts as alive.
func (d *Detector) declare(m *member, s memberState) {
	d.watch(m, s)
	d.seams.Dead(m.name)
	d.seams.Changed()
}
