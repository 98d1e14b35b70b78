package boundary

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
}

// RouterState is the result of probing the routers of a NextHop.
type RouterState int

const (
	// RouterAbsent means that there is no router to probe, because the node has no default route with a gateway.
	RouterAbsent RouterState = iota
	// RouterReplies means that at least one router has replied.
	RouterReplies
	// RouterSilent means that no router has replied within RouterTimeout.
	RouterSilent
)

// RouterTimeout is how long a probe waits for a router's reply.
const RouterTimeout = time.Second

// RouterWatcher probes the routers of hop at once, and then at the given interval. It calls report on the agent's loop
// with the first result, and with each result that differs from the previous one. No call of report follows a call of
// stop.
type RouterWatcher func(hop NextHop, interval time.Duration, report func(RouterState)) (stop func())
