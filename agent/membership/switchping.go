package membership

import "net/netip"

// SwitchPing describes an ICMP echo request that tests whether the Open vSwitch of another node works.
type SwitchPing struct {
	// From and To are the gateway addresses of this node and of the other node. Peer is the other end of the tunnel.
	From, To, Peer netip.Addr
	// ID is the ICMP identifier.
	ID uint16
	// TunnelID has 24 bits, and should differ for each request. No flow matches it, but the kernel's flow cache does,
	// so only a running ovs-vswitchd can forward the request. A dead one leaves its cached flows in the kernel.
	TunnelID uint32
}
