package connection

import (
	"net/netip"
	"slices"

	"towtank/datapath"
	"towtank/internal/scenarios/invariant"
	"towtank/sim"
	"towtank/sim/packet"
)

// checkFlushedFlows checks that open UDP, SCTP and ICMP flows leave the cluster with the source address that new flows
// would get.
//
// The kernel keeps a connection's NAT for the connection's whole life. When a Pod's Egress changes, the agent must
// therefore delete the conntrack entries of these flows. TCP connections keep their address. Entries on a node other
// than the Pod's are checked only while no node has a fault or is partitioned.
func (c *Checker) checkFlushedFlows() {
	quiet := invariant.Quiet(c.cluster) && c.world.GossipSettled()
	for _, n := range c.world.Nodes() {
		for _, e := range n.Netns().DumpConntrack() {
			isCovered := e.Proto != packet.ProtoTCP && c.cluster.ExternalAt(e.OrigDst.Addr()) != nil
			if pod := c.cluster.SourceAt(e.OrigSrc.Addr()); isCovered && pod != nil {
				c.judge.Record(flushRule, c.judgeOpenFlow(n, pod, e, quiet))
			}
		}
	}
}

// judgeOpenFlow checks the conntrack entry e, which the node at has for a flow of the given Pod. quiet is set if no node
// has a fault or is partitioned.
func (c *Checker) judgeOpenFlow(at *sim.Node, pod *sim.Source, e datapath.ConntrackEntry, quiet bool) invariant.Verdict {
	if at.Unquiet() != "" || (at != pod.Node && !quiet) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	n, to := pod.Node, e.OrigDst.Addr()
	l := c.cluster.View(n).LeavesFor(pod.Pod, to)
	want := l.IPs
	switch {
	case at != n && !slices.ContainsFunc(want, at.Netns().HasAddress):
		return invariant.PassBecause("leaves-by-another-node")
	case at != n:
	case l.Plain:
		// A flow keeps the transport address if its route has moved to another device since.
		want = slices.Concat(want, plainSources(pod, to, e.Proto), []netip.Addr{n.Transport(to.Is6())})
	case !slices.ContainsFunc(want, n.Netns().HasAddress):
		return invariant.PassBecause("leaves-by-another-node")
	}
	var failure *invariant.Failure
	if got := e.ReplyDst.Addr(); got != e.OrigSrc.Addr() && !slices.Contains(want, got) {
		failure = invariant.Failf(n.Name(), "a kept connection of Pod %s to %s (protocol %d) leaves with %s; %s",
			pod.Pod, e.OrigDst, e.Proto, got, c.wantSource(pod, to, e.Proto))
		failure.Model = "reference.View.LeavesFor"
	}
	return invariant.Decide(failure)
}
