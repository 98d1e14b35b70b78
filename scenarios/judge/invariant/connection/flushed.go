package connection

import (
	"slices"

	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/sim"
	"towtank/sim/packet"
	"towtank/sim/underlay"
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
	flow := sim.Flow{From: pod, SPort: e.OrigSrc.Port(), To: to, Port: e.OrigDst.Port(), Proto: e.Proto}
	want := l.IPs
	switch {
	case at != n && !slices.ContainsFunc(want, at.Netns().HasAddress):
		return invariant.PassBecause("leaves-by-another-node")
	case at != n:
	case l.Plain:
		if why := leftToLinux(n, e); why != "" {
			return invariant.PassBecause(why)
		}
		want = slices.Concat(want, plainSources(flow))
	case !slices.ContainsFunc(want, n.Netns().HasAddress):
		return invariant.PassBecause("leaves-by-another-node")
	}
	var failure *invariant.Failure
	if got := e.ReplyDst.Addr(); got != e.OrigSrc.Addr() && !slices.Contains(want, got) {
		failure = invariant.Failf(n.Name(), "a kept connection of Pod %s to %s (protocol %d) leaves with %s; %s",
			pod.Pod, e.OrigDst, e.Proto, got, c.wantSource(flow))
		failure.Model = "reference.View.LeavesFor"
	}
	return invariant.Decide(failure)
}

// leftToLinux returns the reason why the agent of node n need not flush the entry e of a Pod without an Egress, even
// if a new flow would get another source. It returns "" if there is no such reason.
func leftToLinux(n *sim.Node, e datapath.ConntrackEntry) invariant.Reason {
	rule := n.Netns().TranslatorOf(e)
	noSNAT, switched := n.HasSetting(underlay.NoSNAT)
	isFromAgent := !rule.Foreign && e.Mark == 0 && n.Netns().HasAddress(e.ReplyDst.Addr())
	switch {
	case rule.MasqueradedOn != "" && !slices.Contains(history.ExitLinks(n, e.OrigDst.Addr()), rule.MasqueradedOn):
		return "masqueraded-on-another-device" // Linux deletes the entry at the flow's next packet
	case noSNAT && rule.Foreign:
		return "translated-by-the-host" // the entry may outlive its rule, as it would without the agent
	case noSNAT && switched && isFromAgent:
		return "opened-before-nosnat" // docs/reference/nodes.md says that it stays
	}
	return ""
}
