package sim

import (
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/internal/netfilter"
)

// checkSilentChange compares the agent's objects with those from before a command. If one differs of which neither the
// kernel nor OVSDB tells, the agent cannot know before its next audit.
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
	if silent || len(now) > 0 { // nobody tells of what is added in the agent's name
		n.agent.auditAwaited = loopOf(n.agent).Stats().Audits + 1
	}
}

// triggersEvent reports whether an agent is told that an object was changed, or removed if is is nil.
func triggersEvent(before, after datapath.Object) bool {
	switch k := before.Key(); k.Kind {
	case datapath.KindRoute, datapath.KindRule, datapath.KindNeighbour, datapath.KindIPTables:
		return true
	case datapath.KindSysctl:
		return netfilter.Announced(k.Name)
	case datapath.KindAddress, datapath.KindPort:
		return after == nil
	case datapath.KindLink:
		l, ok := after.(host.Link)
		return ok && l.Down && !before.(host.Link).Down
	}
	return false
}

// awaitsAudit reports whether the running agent has not read its node since an unannounced change.
func (n *Node) awaitsAudit() bool {
	return n.agent.auditAwaited > 0 && loopOf(n.agent).Stats().Audits < n.agent.auditAwaited
}
