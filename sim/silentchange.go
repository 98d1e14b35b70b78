package sim

import (
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/netfilter"
)

// checkSilentChange is called after a manual command on the node. oldObjects are Towtank's objects from before the
// command. It looks for a change that triggers no event from the kernel or OVSDB. If there is one, it records that the
// agent cannot notice the change before its next audit, the periodic comparison of the node with the desired state.
func (n *Node) checkSilentChange(oldObjects []datapath.Object) {
	now := map[datapath.Key]datapath.Object{}
	for _, o := range n.Dump() {
		now[o.Key()] = o
	}
	silent := false
	for _, o := range oldObjects {
		silent = silent || (!datapath.Equal(o, now[o.Key()]) && !triggersEvent(o, now[o.Key()]))
		delete(now, o.Key())
	}
	if silent || len(now) > 0 { // an added object that looks like the agent's also counts as silent
		n.agent.auditAwaited = loopOf(n.agent).Stats().Audits + 1
	}
}

// triggersEvent reports whether an event from the kernel or OVSDB is certain to alert the agent when a datapath object
// changes from oldObject to newObject. newObject is nil if the object was removed.
func triggersEvent(oldObject, newObject datapath.Object) bool {
	switch k := oldObject.Key(); k.Kind {
	case datapath.KindRoute, datapath.KindRule, datapath.KindNeighbour, datapath.KindIPTables:
		return true
	case datapath.KindSysctl:
		return netfilter.SendsNetconf(k.Name)
	case datapath.KindAddress, datapath.KindPort:
		return newObject == nil
	case datapath.KindLink:
		l, ok := newObject.(host.Link)
		return ok && l.Down && !oldObject.(host.Link).Down
	}
	return false
}

// awaitsAudit reports whether the node has a manual change that triggered no event, and the agent has not run an audit
// since. An audit is the periodic comparison of the node with the desired state.
func (n *Node) awaitsAudit() bool {
	return n.agent.auditAwaited > 0 && loopOf(n.agent).Stats().Audits < n.agent.auditAwaited
}
