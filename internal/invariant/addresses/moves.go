package check

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// moves is the memory of invariants 15 to 17, which say when an Egress IP moves and what it takes along.
type moves struct {
	// switchLost has the time at which each running agent was told that its switch is gone.
	switchLost map[*sim.Node]time.Duration
	// tenures are the addresses that had one holder at the last settle, and whose Egresses are unchanged since.
	tenures map[netip.Addr]*tenure
}

type tenure struct {
	holder     *sim.Node
	life, hand int
	egress     string
	generation int64
	// stays is set while nothing has happened that lets the address move with failback=false.
	stays bool
	// open has the holder's TCP connections. It is emptied by any fault, which may make a handover fail.
	open []datapath.OpenConnection
}

// switchPatience is the documented time for which a node without its switch keeps an address, and a margin.
const switchPatience = 15*time.Second + 5*time.Second

// withoutSwitch checks that no node holds the address of a pool long after its switch has died (invariant 15).
func (c *Checker) withoutSwitch() (out []Result) {
	for _, n := range c.w.Nodes() {
		since, lost := c.switchLost[n]
		if !lost || !n.Told().SwitchDown || n.UnquietHost() != "" || c.w.Now()-since < switchPatience {
			continue
		}
		c.count++
		for _, ip := range slices.SortedFunc(maps.Keys(c.view(n).Schedule()), netip.Addr.Compare) {
			if agentHasPut(n, ip) {
				out = append(out, Result{ID: 15, Node: n.Name(),
					Detail: fmt.Sprintf("it holds %s, although its switch has been down for %s", ip, c.w.Now()-since)})
			}
		}
	}
	return out
}

// noteTenures records the holders after a settle.
func (c *Checker) noteTenures() {
	if c.checkTenures(); !c.w.GossipSettled() || c.anyFault() {
		return
	}
	c.tenures = map[netip.Addr]*tenure{}
	for _, o := range c.list(kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		ip, err := netip.ParseAddr(eg.Spec.EgressIP)
		n := c.w.Node(eg.Status.EgressNode)
		if err != nil || eg.Spec.ExternalIPPool == "" || n == nil || n.Unquiet() != "" || !n.Idle() ||
			!slices.Equal(c.w.Holders(ip), []string{n.Name()}) || slices.ContainsFunc(eg.Status.Conditions, isOfNode) {
			continue
		}
		node := n.Told().Nodes[n.Name()]
		t := &tenure{holder: n, life: n.Life(), hand: n.HandVersion(), egress: eg.Name, generation: eg.Generation,
			stays: c.opts.NoFailback && node != nil && !node.Spec.Unschedulable}
		if o := c.w.Options(); o.Datapath == "system" && o.Traffic != "noEncap" {
			t.open = slices.DeleteFunc(n.Netns().OpenConnections(), func(e datapath.OpenConnection) bool {
				return e.Proto != packet.ProtoTCP || !e.Replied || e.ReplyDst.Addr() != ip ||
					c.externalAt(e.ReplySrc.Addr()) == nil
			})
		}
		if t.stays || len(t.open) > 0 {
			c.tenures[ip] = t
		}
	}
}

// anyFault reports whether an agent that runs may have a wrong picture of the cluster, or may fail to act.
func (c *Checker) anyFault() bool {
	return slices.ContainsFunc(c.w.Nodes(), func(n *sim.Node) bool { return n.AgentRuns() && n.UnquietHost() != "" })
}

// checkTenures forgets what a fault has made uncertain.
func (c *Checker) checkTenures() {
	if len(c.tenures) == 0 {
		return
	}
	fault, quiet := c.anyFault(), c.Quiet()
	maps.DeleteFunc(c.tenures, func(_ netip.Addr, t *tenure) bool {
		if !quiet {
			t.open = nil
		}
		return fault || t.holder.Unquiet() != "" || t.holder.Life() != t.life || t.holder.HandVersion() != t.hand
	})
}

// objectChanged forgets what a change in the API has made uncertain.
func (c *Checker) objectChanged(e kube.Event) {
	c.noteEdit(e)
	if svc, is := e.Object.(*corev1.Service); is {
		c.noteBalancer(svc)
	}
	maps.DeleteFunc(c.tenures, func(_ netip.Addr, t *tenure) bool {
		switch e.Kind {
		case kube.KindNode:
			t.stays = t.stays && e.Key != t.holder.Name()
			return e.Type == kube.Deleted
		case kube.KindEgress:
			eg := e.Object.(*v1beta1.Egress)
			return e.Key == t.egress && (e.Type == kube.Deleted || eg.Generation != t.generation ||
				slices.ContainsFunc(eg.Status.Conditions, isOfNode))
		}
		return e.Kind == kube.KindExternalIPPool || e.Kind == kube.KindService && fromPool(e.Object)
	})
}

// noteMoves follows what an agent is told.
func (c *Checker) noteMoves(n *sim.Node, ev any) {
	c.checkTenures()
	switch e := ev.(type) {
	case datapath.DisconnectEvent:
		c.switchLost[n] = c.w.Now()
	case boundary.MembersEvent:
		// The holder is leaving, or another agent takes it for dead and may take the address.
		maps.DeleteFunc(c.tenures, func(_ netip.Addr, t *tenure) bool {
			name := t.holder.Name()
			return !slices.Contains(e.Alive, name) &&
				(t.holder == n || e.Joined || slices.Contains(n.Told().Alive, name))
		})
	case datapath.AddressEvent:
		if t := c.tenures[e.Addr]; t != nil && t.holder == n && !e.Present {
			delete(c.tenures, e.Addr)
			c.judgeMove(e.Addr, t)
		}
	}
}

// judgeMove checks that an address had a reason to leave its holder (invariant 16), and that the next holder has its
// connections by then (invariant 17).
func (c *Checker) judgeMove(ip netip.Addr, t *tenure) {
	fail := func(id int, format string, args ...any) {
		c.pending = append(c.pending, Result{ID: id, Node: t.holder.Name(), Detail: fmt.Sprintf(format, args...)})
	}
	c.count++
	if t.stays {
		fail(16, "it has given up %s, although it is healthy and failback is off", ip)
	}
	next := c.w.Holders(ip)
	if len(next) != 1 {
		return
	}
	here, there := t.holder.Netns().OpenConnections(), c.w.Node(next[0]).Netns().DumpConntrack()
	for _, e := range t.open {
		same := func(o datapath.ConntrackEntry) bool {
			return o.OrigSrc == e.OrigSrc && o.OrigDst == e.OrigDst && o.ReplyDst == e.ReplyDst
		}
		open := slices.ContainsFunc(here,
			func(o datapath.OpenConnection) bool { return !o.Closing && same(o.ConntrackEntry) })
		if open && c.podAt(e.OrigSrc.Addr()) != "" && !slices.ContainsFunc(there, same) {
			fail(17, "%s has moved to %s without the connection from %s to %s", ip, next[0], e.OrigSrc, e.OrigDst)
		}
	}
}
