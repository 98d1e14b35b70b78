package egress

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
)

const (
	// maxRefusals is the number of consecutive failures to configure an address after which this node reports that it
	// cannot hold the address. A single failure may be transient.
	maxRefusals = 2
	// firstBackoff is how long this node leaves an address with its holder after one failure to take it.
	firstBackoff = 5 * time.Second
	// refusalBackoff is how long this node prefers all others after maxRefusals failures. If every node fails, each
	// thereby tries once in this time.
	refusalBackoff = 5 * time.Minute
)

// refusals records the failures of this node to configure addresses.
type refusals struct {
	// problems has the reason why an address is not realised, and counts has the number of consecutive failures.
	problems reads.Mutable[netip.Addr, string]
	counts   reads.Mutable[netip.Addr, int]
	// since has the start of the refusalBackoff of each group that is in one, by the group's first address.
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

// updateBackoff starts and ends the backoff that follows a failure to configure the addresses of the group g. It
// returns the number of consecutive failures, or 0 if no backoff is running. a is the state of the first address.
func (o *owners) updateBackoff(g *group, a *address) (failures int) {
	first := g.ips[0]
	for _, ip := range g.ips {
		failures = max(failures, o.refusals.counts.Get(ip))
	}
	hasFailedAgain := failures > a.failuresSeen
	a.failuresSeen = failures
	switch {
	case failures == 0:
		a.backoff.stop()
		o.refusals.since.Delete(first)
	case failures < maxRefusals && hasFailedAgain:
		o.start(&a.backoff, first, firstBackoff, boundary.Work)
	case failures < maxRefusals:
	case !o.refusals.since.Holds(first), a.backoff.hasRung && o.phaseOf(first) != standby:
		o.startRefusalBackoff(first, a, o.env.Clock.Now())
	case a.backoff.hasRung:
		for _, ip := range g.ips {
			o.refusals.forget(ip)
		}
		a.failuresSeen = 0
	}
	if !a.backoff.isRunning() {
		return 0
	}
	return failures
}

// startRefusalBackoff starts the long backoff for the group whose first address is ip, counted from the time since.
// That time is rounded down as in the condition Node/NAME, so that all nodes order the refusals alike.
func (o *owners) startRefusalBackoff(ip netip.Addr, a *address, since time.Time) {
	since = since.Truncate(time.Second)
	left := since.Add(refusalBackoff).Sub(o.env.Clock.Now())
	o.refusals.since.Set(ip, since)
	o.start(&a.backoff, ip, min(max(left, 0), refusalBackoff), boundary.Background)
}

// restoreBackoff continues the backoff that an earlier agent process has reported in its condition Node/NAME, so that
// an agent that keeps restarting does not try the address each time.
func (o *owners) restoreBackoff(g *group, a *address) {
	reported, since := nodeRank(g.egress.Status.Conditions, g.ips, o.Cfg.NodeName)
	if reported == rankRefused && o.env.Clock.Now().Sub(since) < refusalBackoff {
		o.refusals.counts.Set(g.ips[0], maxRefusals)
		o.startRefusalBackoff(g.ips[0], a, since)
	}
}
