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
		if n.Unquiet() != "" {
			continue
		}
		for _, e := range n.Netns().DumpConntrack() {
			if e.Proto == packet.ProtoTCP || c.cluster.ExternalAt(e.OrigDst.Addr()) == nil {
				continue
			}
			if pod := c.cluster.SourceAt(e.OrigSrc.Addr()); pod != nil && (pod.Node == n || quiet) {
				c.judgeOpenFlow(n, pod, e)
			}
		}
	}
}

func (c *Checker) judgeOpenFlow(at *sim.Node, pod *sim.Source, e datapath.ConntrackEntry) {
	n, to := pod.Node, e.OrigDst.Addr()
	l := c.cluster.View(n).LeavesFor(pod.Pod, to)
	want := l.IPs
	switch {
	case at != n && (len(want) == 0 || !at.Netns().HasAddress(want[0])):
		return // the Pod's packets do not pass this node
	case at != n:
	case l.Plain:
		// A flow keeps the transport address if its route has moved to another device since.
		want = slices.Concat(want, plainSources(pod, to, e.Proto), []netip.Addr{n.Transport(to.Is6())})
	case len(want) == 0, !n.Netns().HasAddress(want[0]):
		return // the Pod's packets leave through another node
	}
	var failure *invariant.Failure
	if got := e.ReplyDst.Addr(); got != e.OrigSrc.Addr() && !slices.Contains(want, got) {
		failure = invariant.Failf(n.Name(), "a kept connection of Pod %s to %s (protocol %d) leaves with %s; %s",
			pod.Pod, e.OrigDst, e.Proto, got, c.wantSource(pod, to, e.Proto))
		failure.Model = "reference.View.LeavesFor"
	}
	c.judge.Decide(flushRule, failure)
}
