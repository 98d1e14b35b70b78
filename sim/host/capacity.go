package host

import (
	"time"
)

// idleConnections are connections of other software. They have no packets, and only take room in the conntrack table.
type idleConnections struct {
	count   int
	expires time.Time
}

// FillConntrack has so many idle TCP connections use the table, in place of those of an earlier call. They expire as
// established connections do. If they are more than fit, they take every entry that becomes free.
func (n *Netns) FillConntrack(count int) {
	life := time.Duration(n.conf["net.netfilter.nf_conntrack_tcp_timeout_established"]) * time.Second
	n.ct.idle = idleConnections{count, n.now().Add(life)}
}

// ConntrackFull reports whether the table has nf_conntrack_max entries, so that new connections are dropped. Linux may
// then evict an entry that is not assured; the model never does.
func (n *Netns) ConntrackFull() bool {
	limit := n.conf["net.netfilter.nf_conntrack_max"]
	others := 0
	if n.cfg.SwitchConnections != nil {
		others = n.cfg.SwitchConnections()
	}
	if n.ct.idle.count > 0 && n.ct.idle.expires.After(n.now()) {
		others += n.ct.idle.count
	}
	if limit == 0 || others+len(n.ct.byTuple) < limit { // an upper bound, which needs no counting
		return false
	}
	return others+len(n.ct.live(n.now())) >= limit
}
