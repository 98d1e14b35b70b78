package dns

import (
	"cmp"
	"time"

	"towtank/sim"
	simdns "towtank/sim/dns"
)

// defaultRepliesPerSecond is the documented default of the setting domainRepliesPerSecond.
const defaultRepliesPerSecond = 5000

// reply is the time and the number of addresses of one DNS reply.
type reply struct {
	at        time.Duration
	addresses int
}

// countReply records the reply x to the given Pod. It reports whether the Pod has received more within the last second
// than its agent must read: domainRepliesPerSecond replies, and twice as many addresses.
func (c *Checker) countReply(pod *sim.Source, x simdns.Exchange) (overRate bool) {
	now := c.world.Now()
	recent := append(c.recentReplies[pod.NS], reply{now, len(x.Addresses)})
	for now-recent[0].at >= time.Second {
		recent = recent[1:]
	}
	c.recentReplies[pod.NS] = recent
	addresses := 0
	for _, r := range recent {
		addresses += r.addresses
	}
	limit := cmp.Or(c.world.Options().DomainRepliesPerSecond, defaultRepliesPerSecond)
	return len(recent) > limit || addresses > 2*limit
}
