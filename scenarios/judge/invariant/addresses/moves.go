package addresses

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/datapath"
	"towtank/datapath/modes"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

var (
	switchRule = invariant.NewRule(15, "holder-has-switch",
		"A node whose switch has been down for 20 s holds no address.")
	handoverRule = invariant.NewRule(17, "handover",
		"On the kernel datapath, the next holder of an address has its open TCP connections, unless a node has a "+
			"fault.")
)

// Moves checks that a node gives up its addresses from pools while its Open vSwitch is down (invariant 15). It also
// checks that open TCP connections move along with an Egress IP to the next node (invariant 17).
type Moves struct {
	world   *sim.World
	cluster *history.Cluster
	judge   *invariant.Judge
	// switchLostAt holds the time at which each agent last learned that its switch had disconnected.
	switchLostAt map[*sim.Node]time.Duration
	// holdings describes the addresses that had exactly one holder at the last settle, and whose Egresses have not
	// changed since.
	holdings map[netip.Addr]*holding
}

// NewMoves returns a Moves checker that reports to j.
func NewMoves(c *history.Cluster, j *invariant.Judge) *Moves {
	return &Moves{world: c.World, cluster: c, judge: j, switchLostAt: map[*sim.Node]time.Duration{}}
}

// AfterSettle must be called after the cluster has settled. It checks that nodes whose switch is down have given up
// their addresses. It also records which node holds each Egress IP, so that a later move can be checked.
func (c *Moves) AfterSettle() {
	c.checkSwitchDown()
	c.recordHoldings()
}

// holding describes an Egress IP when the cluster last settled: the node that held it, its Egress, and its open
// connections.
type holding struct {
	holder            *sim.Node
	life, handVersion int
	egress            string
	generation        int64
	// open lists the holder's TCP connections. Any fault clears it, because a fault may make a handover fail.
	open []datapath.OpenConnection
}

// switchGracePeriod is the documented time for which a node keeps its addresses while its switch is down, plus a
// margin.
const switchGracePeriod = 15*time.Second + 5*time.Second

// checkSwitchDown checks that no node holds an address from a pool after its switch has been down for switchGracePeriod
// (invariant 15).
func (c *Moves) checkSwitchDown() {
	for _, n := range c.world.Nodes() {
		if since, lost := c.switchLostAt[n]; lost && n.Told().SwitchDown {
			for _, ip := range slices.SortedFunc(maps.Keys(c.cluster.View(n).Schedule()), netip.Addr.Compare) {
				c.judge.Record(switchRule, judgeWithoutSwitch(n, ip, c.world.Now()-since))
			}
		}
	}
}

// judgeWithoutSwitch checks that node n, whose switch has been down for the given time, does not hold ip.
func judgeWithoutSwitch(n *sim.Node, ip netip.Addr, downFor time.Duration) invariant.Verdict {
	var failure *invariant.Failure
	switch {
	case downFor < switchGracePeriod:
		return invariant.PassBecause("within-the-grace-period")
	case n.UnquietHost() != "":
		return invariant.NotJudged(invariant.Unsettled)
	case history.AgentConfigured(n, ip):
		failure = invariant.Failf(n.Name(), "it holds %s, although its switch has been down for %s", ip, downFor)
		failure.Cause = ip.String()
	}
	return invariant.Decide(failure)
}

// recordHoldings records each Egress IP from a pool that is on exactly one node and has open TCP connections. It skips
// the IP if that node is busy or has a fault. The records are used to check that the connections move along with the
// IP. Connections are recorded only on the kernel datapath, and not in the mode noEncap.
func (c *Moves) recordHoldings() {
	c.forgetUncertain()
	if !c.world.GossipSettled() || c.anyFault() {
		return
	}
	c.holdings = map[netip.Addr]*holding{}
	for _, o := range invariant.List(c.cluster, kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		ip, err := netip.ParseAddr(eg.Spec.EgressIP)
		n := c.world.Node(eg.Status.EgressNode)
		if err != nil || eg.Spec.ExternalIPPool == "" || n == nil {
			continue
		}
		if n.Unquiet() != "" || !n.Idle() {
			continue
		}
		if !slices.Equal(c.world.Holders(ip), []string{n.Name()}) ||
			slices.ContainsFunc(eg.Status.Conditions, isNodeCondition) {
			continue
		}
		t := &holding{
			holder: n, life: n.Life(), handVersion: n.HandVersion(),
			egress: eg.Name, generation: eg.Generation,
		}
		options := c.world.Options()
		if options.Datapath == modes.KernelDatapath && options.TrafficMode != config.NoEncap {
			t.open = slices.DeleteFunc(n.Netns().OpenConnections(), func(e datapath.OpenConnection) bool {
				return e.Proto != packet.ProtoTCP || !e.Replied || e.ReplyDst.Addr() != ip ||
					c.cluster.ExternalAt(e.ReplySrc.Addr()) == nil
			})
		}
		if len(t.open) > 0 {
			c.holdings[ip] = t
		}
	}
}

// anyFault reports whether a running agent has a fault, so that it may have a stale view of the cluster or fail to act.
func (c *Moves) anyFault() bool {
	return slices.ContainsFunc(c.world.Nodes(), func(n *sim.Node) bool {
		return n.AgentRuns() && n.UnquietHost() != ""
	})
}

// forgetUncertain stops tracking each Egress IP whose connections may legitimately break when the IP moves to another
// node. That is the case if any running agent has a fault. It is also the case if the node that holds the IP has a
// fault, has restarted its agent, or was changed manually.
func (c *Moves) forgetUncertain() {
	if len(c.holdings) == 0 {
		return
	}
	fault := c.anyFault()
	quiet := invariant.Quiet(c.cluster)
	maps.DeleteFunc(c.holdings, func(_ netip.Addr, t *holding) bool {
		if !quiet {
			t.open = nil
		}
		return fault || t.holder.Unquiet() != "" || t.holder.Life() != t.life || t.holder.HandVersion() != t.handVersion
	})
}

// ObjectChanged handles the API event e. After some events, such as the deletion of a Node or an edit of an Egress,
// connections need not survive when their Egress IP moves to another node. ObjectChanged stops tracking the affected
// Egress IPs.
func (c *Moves) ObjectChanged(e kube.Event) {
	maps.DeleteFunc(c.holdings, func(_ netip.Addr, t *holding) bool {
		switch e.Kind {
		case kube.KindNode:
			return e.Type == kube.Deleted
		case kube.KindEgress:
			eg := e.Object.(*v1beta1.Egress)
			return e.Key == t.egress && (e.Type == kube.Deleted || eg.Generation != t.generation ||
				slices.ContainsFunc(eg.Status.Conditions, isNodeCondition))
		}
		return e.Kind == kube.KindExternalIPPool || (e.Kind == kube.KindService && history.FromPool(e.Object))
	})
}

// BeforeTold tracks switch disconnections and changes of gossip membership. It must be called before the agent of node
// n receives the event ev. If the event reports that the node has lost a tracked Egress IP, BeforeTold checks that the
// IP's connections have moved to the node that has the IP now.
func (c *Moves) BeforeTold(n *sim.Node, ev any) {
	c.forgetUncertain()
	switch e := ev.(type) {
	case datapath.DisconnectEvent:
		c.switchLostAt[n] = c.world.Now()
	case boundary.MembersEvent:
		// The holder is leaving, or another agent considers it dead and may take the address.
		maps.DeleteFunc(c.holdings, func(_ netip.Addr, t *holding) bool {
			name := t.holder.Name()
			return !slices.Contains(e.Alive, name) &&
				(t.holder == n || e.Joined || slices.Contains(n.Told().Alive, name))
		})
	case datapath.AddressEvent:
		if t := c.holdings[e.Addr]; t != nil && t.holder == n && !e.Present {
			delete(c.holdings, e.Addr)
			for _, connection := range t.open {
				c.judge.Record(handoverRule, c.judgeMove(e.Addr, n, connection))
			}
		}
	}
}

// judgeMove is called when the node former has lost the Egress IP ip. It checks that the node which now has the IP also
// has a conntrack entry for the connection e, if that is still open (invariant 17).
func (c *Moves) judgeMove(ip netip.Addr, former *sim.Node, e datapath.OpenConnection) invariant.Verdict {
	same := func(o datapath.ConntrackEntry) bool {
		return o.OrigSrc == e.OrigSrc && o.OrigDst == e.OrigDst && o.ReplyDst == e.ReplyDst
	}
	isOpen := func(o datapath.OpenConnection) bool { return !o.Closing && same(o.ConntrackEntry) }
	var failure *invariant.Failure
	switch next := c.world.Holders(ip); {
	case len(next) == 0:
		return invariant.PassBecause("no-successor")
	case len(next) > 1:
		return invariant.NotJudged(invariant.Unsettled)
	case !slices.ContainsFunc(former.Netns().OpenConnections(), isOpen) || c.cluster.PodAt(e.OrigSrc.Addr()) == "":
		return invariant.PassBecause("connection-has-ended")
	case !slices.ContainsFunc(c.world.Node(next[0]).Netns().DumpConntrack(), same):
		failure = invariant.Failf(former.Name(), "%s has moved to %s without the connection from %s to %s", ip,
			next[0], e.OrigSrc, e.OrigDst)
	}
	return invariant.Decide(failure)
}
