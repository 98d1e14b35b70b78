package sim

import (
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/internal/netfilter"
)

// checkSilentChange compares Towtank's objects on the node with before, a dump from before a manual command. If a
// change triggers no event from the kernel or OVSDB, it records that the agent cannot notice it before the next audit.
func (n *Node) checkSilentChange(before []datapath.Object) {
	now := map[datapath.Key]datapath.Object{}
	for _, o := range n.Dump() {
		now[o.Key()] = o
	}
	silent := false
	for _, o := range before {
		silent = silent || (!datapath.Equal(o, now[o.Key()]) && !triggersEvent(o, now[o.Key()]))
		delete(now, o.Key())
	}
	if silent || len(now) > 0 { // an added object that looks like the agent's also counts as silent
		n.agent.auditAwaited = loopOf(n.agent).Stats().Audits + 1
	}
}

// triggersEvent reports whether the agent receives an event when an object changes from before to after. after is nil
// for a removal.
func triggersEvent(before, after datapath.Object) bool {
	switch k := before.Key(); k.Kind {
	case datapath.KindRoute, datapath.KindRule, datapath.KindNeighbour, datapath.KindIPTables:
		return true
	case datapath.KindSysctl:
		return netfilter.SendsNetconf(k.Name)
	case datapath.KindAddress, datapath.KindPort:
		return after == nil
	case datapath.KindLink:
		l, ok := after.(host.Link)
		return ok && l.Down && !before.(host.Link).Down
	}
	return false
}

// awaitsAudit reports whether the node has a silent manual change that its agent has not audited yet.
func (n *Node) awaitsAudit() bool {
	return n.agent.auditAwaited > 0 && loopOf(n.agent).Stats().Audits < n.agent.auditAwaited
}
