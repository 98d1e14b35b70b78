package host

import (
	"time"
)

// idleConnections stands for connections of other software. They carry no packets, and only occupy entries in the
// conntrack table.
type idleConnections struct {
	count   int
	expires time.Time
}

// FillConntrack occupies the conntrack table with count idle TCP connections, replacing the connections of any earlier
// call. They expire after the timeout for established connections. If count exceeds the table's capacity, they also
// take every entry that becomes free.
func (n *Netns) FillConntrack(count int) {
	life := time.Duration(n.conf["net.netfilter.nf_conntrack_tcp_timeout_established"]) * time.Second
	n.ct.idle = idleConnections{count, n.now().Add(life)}
}

// ConntrackFull reports whether the conntrack table has reached nf_conntrack_max entries, so that new connections are
// dropped. Linux may then evict an entry that is not assured; the model never does.
func (n *Netns) ConntrackFull() bool {
	limit := n.conf["net.netfilter.nf_conntrack_max"]
	others := 0
	if n.cfg.SwitchConnections != nil {
		others = n.cfg.SwitchConnections()
	}
	if n.ct.idle.count > 0 && n.ct.idle.expires.After(n.now()) {
		others += n.ct.idle.count
	}
	if limit == 0 || others+len(n.ct.byTuple) < limit { // len(byTuple) is a cheap upper bound
		return false
	}
	return others+len(n.ct.live(n.now())) >= limit
}
