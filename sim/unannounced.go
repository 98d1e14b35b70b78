package sim

import (
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/internal/netfilter"
)

// noteUnannounced compares the agent's objects with those from before a command. If one differs of which neither the
// kernel nor OVSDB tells, the agent cannot know before its next audit.
func (n *Node) noteUnannounced(before []datapath.Object) {
	now := map[datapath.Key]datapath.Object{}
	for _, o := range n.Dump() {
		now[o.Key()] = o
	}
	silent := false
	for _, o := range before {
		silent = silent || (!datapath.Equal(o, now[o.Key()]) && !announced(o, now[o.Key()]))
		delete(now, o.Key())
	}
	if silent || len(now) > 0 { // nobody tells of what is added in the agent's name
		n.agent.auditAwaited = loopOf(n.agent).Stats().Audits + 1
	}
}

// announced reports whether an agent is told that an object was changed, or removed if is is nil.
func announced(was, is datapath.Object) bool {
	switch k := was.Key(); k.Kind {
	case datapath.KindRoute, datapath.KindRule, datapath.KindNeighbour, datapath.KindIPTables:
		return true
	case datapath.KindSysctl:
		return netfilter.Announced(k.Name)
	case datapath.KindAddress, datapath.KindPort:
		return is == nil
	case datapath.KindLink:
		l, ok := is.(host.Link)
		return ok && l.Down && !was.(host.Link).Down
	}
	return false
}

// awaitsAudit reports whether the running agent has not read its node since an unannounced change.
func (n *Node) awaitsAudit() bool {
	return n.agent.auditAwaited > 0 && loopOf(n.agent).Stats().Audits < n.agent.auditAwaited
}
