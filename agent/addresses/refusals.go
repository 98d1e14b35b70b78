package addresses

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/reads"
)

const (
	// maxRefusals is the number of consecutive failures to configure an address after which this node reports that it
	// cannot hold the address. A single failure may be transient.
	maxRefusals = 2
	// firstBackoff is how long this node leaves an address with its holder after one failure to take it.
	firstBackoff = 5 * time.Second
	// refusalBackoff is how long this node prefers all other nodes after maxRefusals failures. If every node fails,
	// each thereby tries once in this time.
	refusalBackoff = 5 * time.Minute
	// refusalMemory is how long this node goes on reporting those failures. After refusalBackoff it may take the
	// address again, but comes last among the candidates, and does not take it for the sake of failback.
	refusalMemory = time.Hour
	// removalBackoff is how long this node keeps an address that it has failed to remove, before it tries again.
	// Each further failure doubles that time, up to maxRemovalDoublings times.
	removalBackoff      = 45 * time.Second
	maxRemovalDoublings = 3
	// takeTimeout is how long this node may need to take an address before that counts as maxRefusals failures. The
	// limit is needed because a write that hangs returns no error.
	takeTimeout = 20 * time.Second
)

// refusals records the failures of this node to configure addresses.
type refusals struct {
	// problems has the reason why an address cannot be configured, and counts has the number of consecutive failures.
	problems reads.Mutable[netip.Addr, string]
	counts   reads.Mutable[netip.Addr, int]
	// since has the time at which a group's last refusalBackoff began, by the group's first address, until
	// refusalMemory has passed.
	since reads.Mutable[netip.Addr, time.Time]
}

func newRefusals(g *reads.Graph) refusals {
	return refusals{
		problems: reads.NewTable[netip.Addr, string](g),
		counts:   reads.NewTable[netip.Addr, int](g),
		since:    reads.Over(g, map[netip.Addr]time.Time{}, time.Time.Equal),
	}
}

func (r refusals) forget(ip netip.Addr) {
	r.problems.Delete(ip)
	r.counts.Delete(ip)
	r.since.Delete(ip)
}

// limitTake limits how long this node may need to take the addresses of the group g. If isTaking stays true for
// takeTimeout, it records maxRefusals failures or more, so that another node takes over. The argument a is the state of
// the group's first address.
func (o *owners) limitTake(g *group, a *address, isTaking bool) {
	first := g.ips[0]
	switch {
	case !isTaking, o.refusals.since.Holds(first) && a.backoff.isRunning():
		a.takeTimer.stop()
	case !a.takeTimer.hasRung && !a.takeTimer.isRunning():
		o.start(&a.takeTimer, first, takeTimeout, boundary.Background)
	case a.takeTimer.hasRung && !o.gossip().Isolated:
		a.takeTimer.stop()
		if !o.refusals.problems.Holds(first) {
			o.refusals.problems.Set(first, "the node has not completed its writes within "+takeTimeout.String())
		}
		o.refusals.counts.Set(first, max(o.refusals.counts.Peek(first)+1, maxRefusals))
		o.rules.Requeue(first)
	}
}

// updateBackoff starts or ends the pause that follows a failure to configure the addresses of the group g. It reports
// whether this node is in the long pause, refusalBackoff, that follows repeated failures. The argument a is the state
// of the group's first address.
func (o *owners) updateBackoff(g *group, a *address) (isRefused bool) {
	first := g.ips[0]
	failures := 0
	for _, ip := range g.ips {
		failures = max(failures, o.refusals.counts.Get(ip))
	}
	hasFailedAgain := failures > a.failuresSeen
	a.failuresSeen = failures
	isStillFailing := a.backoff.hasRung && o.phaseOf(first) != standby
	switch {
	case failures == 0:
		a.backoff.stop()
		a.refusalMemory.stop()
		o.refusals.since.Delete(first)
	case failures < maxRefusals && hasFailedAgain:
		o.start(&a.backoff, first, firstBackoff, boundary.Work)
	case failures < maxRefusals:
	case !o.refusals.since.Holds(first), isStillFailing, hasFailedAgain && !a.backoff.isRunning():
		o.startRefusalBackoff(first, a, o.env.Clock.Now())
	case a.refusalMemory.hasRung:
		for _, ip := range g.ips {
			o.refusals.forget(ip)
		}
		a.failuresSeen = 0
	case a.backoff.hasRung:
		a.backoff.stop()
	}
	return a.failuresSeen >= maxRefusals && a.backoff.isRunning()
}

// startRefusalBackoff starts the timers for refusalBackoff and refusalMemory, after repeated failures to configure the
// group whose first address is ip. Both count from the time in the argument since. That time is rounded down to a
// second, as in the Node/NAME condition, so that all nodes order the failures alike.
func (o *owners) startRefusalBackoff(ip netip.Addr, a *address, since time.Time) {
	since = since.Truncate(time.Second)
	elapsed := max(o.env.Clock.Now().Sub(since), 0)
	o.refusals.since.Set(ip, since)
	o.start(&a.refusalMemory, ip, refusalMemory-elapsed, boundary.Background)
	if elapsed < refusalBackoff {
		o.start(&a.backoff, ip, refusalBackoff-elapsed, boundary.Background)
	}
}

// noteFailedRemoval records that the kernel has refused to remove the address ip, which this node has given up. Two
// nodes then answer for it, and a connection breaks if its two directions meet different ones. So after repeated
// failures, this node takes the address back as if it had been added by hand, and offers it again after removalBackoff.
// It does so only if the address would work here (see decider.couldServe).
func (o *owners) noteFailedRemoval(ip netip.Addr) {
	a := o.addresses[ip]
	if a == nil {
		return
	}
	a.failedRemovals++
	if a.failedRemovals >= maxRefusals && !a.unremovable.isRunning() {
		doublings := min(a.failedRemovals-maxRefusals, maxRemovalDoublings)
		o.start(&a.unremovable, ip, removalBackoff<<doublings, boundary.Background)
		o.changed.Changed(ip)
	}
}

// isUnremovable reports whether the address ip is on this node, and the kernel has recently refused to remove it.
func (o *owners) isUnremovable(ip netip.Addr) bool {
	a := o.addresses[ip]
	return a != nil && a.unremovable.isRunning() && o.Addresses.Has(ip)
}

// restoreRefusal resumes the backoff for the group g if this node's Node/NAME condition shows that an earlier agent
// process has recently failed to configure the addresses. An agent that keeps restarting therefore does not try them
// each time. The argument a is the state of the group's first address.
func (o *owners) restoreRefusal(g *group, a *address) {
	reported, since := nodeRank(g.egress.Status.Conditions, g.ips, o.Cfg.NodeName)
	if reported == rankRefused && o.env.Clock.Now().Sub(since) < refusalMemory {
		o.refusals.counts.Set(g.ips[0], maxRefusals)
		a.failuresSeen = maxRefusals
		o.startRefusalBackoff(g.ips[0], a, since)
	}
}
