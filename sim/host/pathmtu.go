package host

import (
	"net/netip"
	"time"
)

// pathMTULife is how long a namespace remembers the MTU of the path to an address (net.ipv4.route.mtu_expires).
const pathMTULife = 600 * time.Second

// pathMTUCache holds the path MTUs that the namespace has learnt from ICMP errors, by destination.
type pathMTUCache map[netip.Addr]pathMTU

type pathMTU struct {
	bytes   int
	expires time.Time
}

func (p pathMTUCache) learn(dst netip.Addr, bytes int, now time.Time) {
	if bytes > 0 {
		p[dst] = pathMTU{bytes, now.Add(pathMTULife)}
	}
}

// mtu returns the cached path MTU for dst, or maxPacket if there is no unexpired entry.
func (p pathMTUCache) mtu(dst netip.Addr, now time.Time) int {
	if e, ok := p[dst]; ok && now.Before(e.expires) {
		return e.bytes
	}
	return maxPacket
}

// maxPacket is the length of the longest IPv4 packet. It serves as the limit for IPv6 too.
const maxPacket = 65535
