// Package holding has the events by which two concerns put the pool address of a Service on a node. The host's rules
// for its ports come first: without them the node itself would answer there.
//
//	egress ──Wanted──▶ services: renders the rules ──Served──▶ egress: renders the address
package holding

import "net/netip"

// Wanted says that this node is to hold the address of a Service, or not any more.
type Wanted struct {
	Addr netip.Addr
	Here bool
}

// Served says that the host sends the Services' ports of a Wanted address to the bridge, or has refused to.
type Served struct{ Addr netip.Addr }
