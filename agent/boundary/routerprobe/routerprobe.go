// Package routerprobe defines how the agent asks a real or a simulated node whether the router of a pool address
// replies.
package routerprobe

import (
	"net/netip"
	"time"
)

// NextHop describes how the traffic of an address from an ExternalIPPool leaves the node.
type NextHop struct {
	// Link is the network device of the address.
	Link string
	// Router is the gateway from the pool's subnetInfo. If it is unspecified (0.0.0.0 or ::), the node's default routes
	// of that IP family apply: the routes through Link if there are any, and otherwise all of them.
	Router netip.Addr
	// Source is the sender's address in ARP requests. If it is invalid, the node uses an address of its own.
	Source netip.Addr
}

// IsAnonymous reports whether the requests come from 0.0.0.0, because the node has no address in the router's subnet.
//
// Such a request means that the sender is about to use the router's address (RFC 5227). A router that is starting, and
// checks its address for conflicts, would give the address up. Some routers never reply to such a request.
func (h NextHop) IsAnonymous() bool { return h.Source.IsUnspecified() }

// BackoffFactor is how many times longer, at most, the interval is after an anonymous probe that got no reply. The next
// probe comes sooner if the router sends an ARP packet, which shows that it has its address.
const BackoffFactor = 120

// Result is the result of probing the routers of a NextHop.
type Result int

const (
	// Absent means that there is no router to probe, because the node has no default route with a gateway.
	Absent Result = iota
	// Replies means that at least one router has replied.
	Replies
	// Silent means that no router has replied within Timeout.
	Silent
)

// Timeout is how long a probe waits for a router's reply. Meanwhile it sends a request every RequestInterval.
const (
	Timeout         = time.Second
	RequestInterval = Timeout / 4
)

// Watcher probes the routers of hop at once, and then at the given interval. It calls report on the agent's loop
// with the first result, and with each result that differs from the previous one. No call of report follows a call of
// stop.
type Watcher func(hop NextHop, interval time.Duration, report func(Result)) (stop func())
