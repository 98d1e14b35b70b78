package addresses

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
)

var (
	servedRule = invariant.NewRule(19, "address-served",
		"While a fault lasts, an address for which a healthy node is eligible and has room is on a node that can "+
			"forward.")
	secondCopyRule = invariant.NewRule(19, "no-second-copy",
		"While a fault lasts, an address is on no second node that could remove it.")
	standbyRule = invariant.NewRule(19, "faulty-standby",
		"A standby with a fault neither takes nor shares the address of a healthy holder.")

	// secondCopyCheck receives the number of holders that could remove the address.
	secondCopyCheck = invariant.Allow(secondCopyRule,
		invariant.When(TwoHolders, func(able int) bool { return able <= 1 }))
)

const (
	// moveTime is how long after a node has configured an address the former holder may still have it, and other
	// machines may still send to the former holder.
	moveTime = 10 * time.Second
	// dropTime is how long a holder may keep an address for which it is no longer eligible, plus a margin.
	dropTime = 20*time.Second + 5*time.Second
	// workloadTime is how long agents and kubelets may take to follow a change of a Pod or a Service.
	workloadTime = 5 * time.Second
)

// Liveness checks that addresses from pools keep working while a fault lasts (invariant 19). Its rules apply once
// neither the faults nor the objects that decide the holders have changed for history.Cluster.Deadline.
type Liveness struct {
	world   *sim.World
	cluster *history.Cluster
	judge   *invariant.Judge

	changes objectChanges
	// upToDate holds the state of each node when it last had no fault and had applied everything.
	upToDate map[*sim.Node]forwardingState
	// takeovers describes how each node got the addresses that it has.
	takeovers map[*sim.Node]map[netip.Addr]takeover
	// lastTaker holds the node that has configured each address last, and lastTakenAt the time.
	lastTaker   map[netip.Addr]*sim.Node
	lastTakenAt map[netip.Addr]time.Duration
}

// forwardingState is a comparable value that changes whenever a node must write something in order to keep forwarding.
type forwardingState struct{ objects, life, handVersion int }

// takeover describes the moment at which a node configured an address.
type takeover struct {
	// state is the zero value if the node's watches were stale.
	state forwardingState
	// victim is the healthy holder with which the node should have left the address, or "".
	victim string
}

// NewLiveness returns a Liveness checker that reports to j.
func NewLiveness(c *history.Cluster, j *invariant.Judge) *Liveness {
	return &Liveness{world: c.World, cluster: c, judge: j,
		changes:     objectChanges{inputsByObject: map[objectKey]objectInputs{}},
		upToDate:    map[*sim.Node]forwardingState{},
		takeovers:   map[*sim.Node]map[netip.Addr]takeover{},
		lastTaker:   map[netip.Addr]*sim.Node{},
		lastTakenAt: map[netip.Addr]time.Duration{},
	}
}

// ObjectChanged must be called for each event in the API server.
func (l *Liveness) ObjectChanged(e kube.Event) { l.changes.record(l.world.Kube, e, l.world.Now()) }

// AfterStep must be called after each step of a scenario.
func (l *Liveness) AfterStep() {
	for _, n := range l.world.Nodes() {
		if !n.Up() {
			delete(l.takeovers, n)
		}
		if l.cluster.Settled(n) && n.CaughtUp() {
			l.upToDate[n] = l.stateOf(n)
		}
	}
}

func (l *Liveness) stateOf(n *sim.Node) forwardingState {
	return forwardingState{l.changes.forwardingVersion, n.Life(), n.HandVersion()}
}

// BeforeTold must be called before the agent of node n receives the event ev.
func (l *Liveness) BeforeTold(n *sim.Node, ev any) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		if n.WatchHeld() { // the event may be an old one that the scenario has just released
			l.changes.placementAt = l.world.Now()
		}
	case datapath.AddressEvent:
		_, known := l.takeovers[n][e.Addr]
		if !e.Present {
			delete(l.takeovers[n], e.Addr)
		} else if !known {
			l.recordTakeover(n, e.Addr)
		}
	}
}

func (l *Liveness) recordTakeover(n *sim.Node, ip netip.Addr) {
	t := takeover{victim: l.victimOf(n, ip)}
	if hasCurrentWatches(n) {
		t.state = l.stateOf(n)
	}
	if l.takeovers[n] == nil {
		l.takeovers[n] = map[netip.Addr]takeover{}
	}
	l.takeovers[n][ip] = t
	l.lastTaker[ip] = n
	l.lastTakenAt[ip] = l.world.Now()
}

func hasCurrentWatches(n *sim.Node) bool { return n.Online() && !n.WatchHeld() }

// victimOf returns the name of the healthy holder from which node n has wrongly taken the address ip, or "" if there is
// none. That applies only if n has a fault. Call victimOf when n has just configured the address.
func (l *Liveness) victimOf(n *sim.Node, ip netip.Addr) string {
	c := l.cluster
	if n.WatchHeld() || !c.FaultLasts() {
		return ""
	}
	others := slices.DeleteFunc(l.holdersOf(ip), func(h *sim.Node) bool { return h == n })
	if len(others) != 1 || !c.Trusted(n) || c.Healthy(n) || !c.HealthyFor(others[0], moveTime) {
		return ""
	}
	holder := others[0]
	if !c.View(n).SaysHeld(ip, holder.Name()) {
		return ""
	}
	isPeer := func(o *sim.Node) bool { return o != n && c.Connected(n, o) }
	if !slices.ContainsFunc(l.world.Nodes(), isPeer) && hasCurrentWatches(n) {
		return holder.Name()
	}
	// A standby that hears the holder may have a reason to replace it.
	view := c.View(holder)
	if c.Options.Failback || !c.Connected(n, holder) || l.placementUnchangedFor() < dropTime ||
		!mayKeep(view, view.Schedule(), holder, ip) {
		return ""
	}
	return holder.Name()
}

func (l *Liveness) holdersOf(ip netip.Addr) (holders []*sim.Node) {
	for _, name := range l.world.Holders(ip) {
		holders = append(holders, l.world.Node(name))
	}
	return holders
}

func (l *Liveness) placementUnchangedFor() time.Duration {
	return l.world.Now() - l.changes.placementAt
}

func (l *Liveness) unchangedFor() time.Duration {
	return min(l.cluster.FaultsUnchangedFor(), l.placementUnchangedFor())
}

// Overdue reports whether a fault is still active, and the deadline for working around it has passed.
func (l *Liveness) Overdue() bool {
	return l.unchangedFor() >= l.cluster.Deadline() && l.cluster.FaultLasts()
}

// WorkloadsSettled reports whether the nodes without a fault have had time to apply all changes of Pods and Services.
func (l *Liveness) WorkloadsSettled() bool {
	return l.world.Now()-l.changes.workloadsAt >= workloadTime
}

// Lag returns the reasons for which an address may not have reached its expected node at this moment.
func (l *Liveness) Lag() Lag {
	return Lag{
		Dropping:   l.placementUnchangedFor() < dropTime,
		BackingOff: func(node string) bool { return l.cluster.MayBackOff(l.world.Node(node)) },
		Unchanged:  l.unchangedFor(),
	}
}

// healthyView returns the view of a healthy node, in which the live gossip members are replaced by the nodes that must
// be able to take an address. These are the healthy nodes that are not in a backoff. Without any, it returns nil.
func (l *Liveness) healthyView() *reference.View {
	candidates := slices.DeleteFunc(l.cluster.HealthyNodes(), l.cluster.MayBackOff)
	if len(candidates) == 0 {
		return nil
	}
	view := l.cluster.View(candidates[0])
	view.Alive = nil
	for _, n := range candidates {
		view.Alive = append(view.Alive, n.Name())
	}
	view.Unready = true // a fault may have changed the order in which the addresses were placed
	return view
}

// Check judges each address that a healthy node could hold, if the deadline has passed. It returns the addresses whose
// connections must now work, whatever the faults of other nodes are.
func (l *Liveness) Check() (guaranteed map[netip.Addr]bool) {
	if !l.Overdue() {
		return nil
	}
	view := l.healthyView()
	if view == nil {
		return nil
	}
	guaranteed = map[netip.Addr]bool{}
	places := view.Schedule()
	for _, ip := range slices.SortedFunc(maps.Keys(places), netip.Addr.Compare) {
		if places[ip].Fate == reference.Placed {
			guaranteed[ip] = l.checkAddress(view, ip, places[ip])
		}
	}
	return guaranteed
}

// checkAddress judges the address ip, which a healthy node could hold. It reports whether connections that use the
// address must work.
func (l *Liveness) checkAddress(view *reference.View, ip netip.Addr, place reference.Place) bool {
	holders := l.holdersOf(ip)
	byHand := func(n *sim.Node) bool { return !history.AgentConfigured(n, ip) }
	guaranteed := false
	if slices.ContainsFunc(holders, byHand) || l.awaitsSilentHolder(view, ip) {
		for _, rule := range []*invariant.Rule{servedRule, standbyRule, releaseRule, secondCopyRule} {
			l.judge.Record(rule, invariant.NotJudged(invariant.NoExpectation))
		}
	} else {
		forwarders := slices.DeleteFunc(slices.Clone(holders), l.cannotForward)
		l.judge.Record(servedRule, invariant.Decide(l.unserved(ip, forwarders, place)))
		l.judge.Record(standbyRule, invariant.Decide(l.takenByStandby(ip, holders)))
		l.judge.Record(releaseRule, l.judgeRelease(view, ip, place, holders))
		l.judge.Record(secondCopyRule, l.judgeSecondCopy(ip, holders))
		mustForward := func(n *sim.Node) bool { return l.mustForward(n, ip) }
		guaranteed = !l.hasJustMoved(ip) && slices.ContainsFunc(forwarders, mustForward)
	}
	return guaranteed
}

func (l *Liveness) hasJustMoved(ip netip.Addr) bool {
	return l.world.Now()-l.lastTakenAt[ip] < moveTime
}

// cannotForward reports whether node n has a fault that the other agents can detect, and that stops all its forwarding.
func (l *Liveness) cannotForward(n *sim.Node) bool { return !n.SwitchUp() || l.cluster.CutOff(n) }

// mustForward reports whether connections through node n, which holds ip, must work. They must if the node is healthy.
// A node with a fault must forward too, as long as its flows need no update: nothing relevant has changed since the
// node was last up to date, or since it took ip.
//
// judgeRelease limits how long a holder without the API server may be out of date.
func (l *Liveness) mustForward(n *sim.Node, ip netip.Addr) bool {
	c := l.cluster
	if c.Healthy(n) {
		return true
	}
	now := l.stateOf(n)
	unchanged := l.upToDate[n] == now || l.takeovers[n][ip].state == now
	return unchanged && c.Trusted(n) && c.ReachesExternals(n) && !c.LacksAnyWay(n) && !n.Netns().ConntrackFull()
}

// awaitsSilentHolder reports whether no node has ip, but the running agents may still attribute it to a node whose
// agent has stopped responding. They do so until agentGrace ends, or indefinitely if only one agent runs.
func (l *Liveness) awaitsSilentHolder(view *reference.View, ip netip.Addr) bool {
	if len(l.world.Holders(ip)) > 0 {
		return false
	}
	running := 0
	believed := false
	for _, n := range l.world.Nodes() {
		switch {
		case n.AgentRuns():
			running++
		case !l.cannotForward(n):
			believed = believed || l.lastTaker[ip] == n || view.SaysHeld(ip, n.Name())
		}
	}
	return believed && (running == 1 || l.unchangedFor() < l.cluster.Deadline()+l.cluster.AgentGrace())
}

func (l *Liveness) unserved(ip netip.Addr, forwarders []*sim.Node, place reference.Place) *invariant.Failure {
	if len(forwarders) > 0 {
		return nil
	}
	failure := placementFailure("%s is on no node that can forward, %s after the last change; %s could hold it", ip,
		l.unchangedFor().Truncate(time.Second), strings.Join(place.Nodes, ", "))
	failure.Cause = ip.String()
	return failure
}

func (l *Liveness) takenByStandby(ip netip.Addr, holders []*sim.Node) *invariant.Failure {
	for _, n := range holders {
		victim := l.takeovers[n][ip].victim
		if victim != "" && !l.cluster.Healthy(n) {
			failure := invariant.Failf(n.Name(), "it has a fault, and has taken %s while its holder %s was healthy", ip,
				victim)
			failure.Cause = ip.String()
			return failure
		}
	}
	return nil
}

func (l *Liveness) judgeSecondCopy(ip netip.Addr, holders []*sim.Node) invariant.Verdict {
	if l.hasJustMoved(ip) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	able := 0
	for _, n := range holders {
		if !CannotRemove(l.cluster, n) && !n.WritesFail() {
			able++
		}
	}
	var failure *invariant.Failure
	if len(holders) > 1 {
		failure = invariant.Failf("", "%s is still on %s", ip, strings.Join(l.world.Holders(ip), " and "))
		failure.Cause = ip.String()
	}
	return secondCopyCheck.Decide(able, failure)
}

// CannotRemove reports whether node n cannot remove an address that another node has taken. That is so if its agent is
// not running, is still starting, receives no gossip, or fails to change addresses.
func CannotRemove(c *history.Cluster, n *sim.Node) bool {
	starting := !n.Heard() && (!n.SwitchUp() || !hasCurrentWatches(n))
	return !n.AgentRuns() || starting || c.CutOff(n) || !c.Trusted(n) || n.WritesFail(effects.Address)
}
