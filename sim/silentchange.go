package sim

import (
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/internal/netfilter"
)

// checkSilentChange is called after a manual command on the node, with a dump of Towtank's objects from before the
// command. It looks for a change that triggers no event from the kernel or OVSDB. If there is one, it records that the
// agent cannot notice the change before its next audit, the periodic comparison of the node with the desired state.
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

// triggersEvent reports whether the kernel or OVSDB notifies the agent when a datapath object changes. The arguments
// are the old and the new version of the object. The new version is nil if the object was removed.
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

// awaitsAudit reports whether the node has a manual change that triggered no event, and the agent has not run an audit
// since. An audit is the periodic comparison of the node with the desired state.
func (n *Node) awaitsAudit() bool {
	return n.agent.auditAwaited > 0 && loopOf(n.agent).Stats().Audits < n.agent.auditAwaited
}
