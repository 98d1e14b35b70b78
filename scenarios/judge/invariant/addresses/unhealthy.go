package addresses

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
)

var releaseRule = invariant.NewRule(19, "unhealthy-holder",
	"A holder without the API server, its link or its router leaves the address to a "+
		"healthy node.")

// offlineDeadline is how long a holder that has lost only the API server may keep an address.
const offlineDeadline = 2 * time.Minute

// judgeRelease checks that the address ip does not stay on a node that has lost the API server, its link or its router.
// view is the result of healthyView, and place is the entry for ip in view.Schedule.
func (l *Liveness) judgeRelease(
	view *reference.View, ip netip.Addr, place reference.Place, holders []*sim.Node,
) invariant.Verdict {
	c := l.cluster
	if slices.ContainsFunc(holders, c.Healthy) {
		return invariant.Decide(nil)
	}
	pool := poolOf(view, ip)
	if len(holders) != 1 || pool == nil {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	holder := holders[0]
	way := c.WayOf(holder, ip, pool)
	canReplace := func(name string) bool {
		n := l.world.Node(name)
		isFit := c.HealthyFor(n, history.MaxProbation) && !c.MayBeOnProbation(n) && !isShuttingDown(view.Nodes[name])
		return isFit && c.Connected(n, holder) && c.WayOf(n, ip, pool) == way && !l.isFull(view, name, ip)
	}
	successor := slices.IndexFunc(place.Nodes, canReplace)
	if successor < 0 || !holder.AgentRuns() || !holder.Heard() {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	var lost string
	switch {
	case history.HasLost(holder, way):
		lost = "its link or its router"
	case !holder.Online() && l.unchangedFor() >= offlineDeadline:
		lost = "the API server"
	default:
		return invariant.NotJudged(invariant.NoExpectation)
	}
	failure := invariant.Failf(holder.Name(), "it has lost %s, and still holds %s after %s; %s could serve it", lost, ip,
		l.unchangedFor().Truncate(time.Second), place.Nodes[successor])
	failure.Cause = ip.String()
	return invariant.Decide(failure)
}

// isFull reports whether the named node cannot take the address ip because it holds too many other addresses from
// pools. With failback the result is false, because an older address then displaces a younger one.
func (l *Liveness) isFull(view *reference.View, node string, ip netip.Addr) bool {
	held := 0
	for other := range view.Schedule() { //determinism:ignore it only counts
		if slices.Contains(l.cluster.Holders(other), node) {
			held++
		}
	}
	return !view.Options.Failback && held+roomNeeded(view, ip) > view.Capacity(node)
}

// poolOf returns the pool from which an Egress or a Service in the view has the address ip. It returns nil if there is
// no such pool, or if there are several.
func poolOf(view *reference.View, ip netip.Addr) *v1beta1.ExternalIPPoolSpec {
	pools := map[string]bool{}
	for _, eg := range view.Egresses { //determinism:ignore it is a set
		for _, wish := range reference.Wishes(eg) {
			if a, err := netip.ParseAddr(wish.IP); err == nil && a == ip && wish.Pool != "" {
				pools[wish.Pool] = true
			}
		}
	}
	for _, svc := range view.Services { //determinism:ignore it is a set
		if a, pool := reference.BalancerOf(svc); a == ip {
			pools[pool] = true
		}
	}
	names := slices.Sorted(maps.Keys(pools))
	if len(names) != 1 || view.Pools[names[0]] == nil {
		return nil
	}
	return &view.Pools[names[0]].Spec
}
