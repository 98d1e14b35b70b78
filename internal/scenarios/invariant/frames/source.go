package frames

import (
	"fmt"
	"net/netip"

	"towtank/internal/scenarios/invariant"
	"towtank/sim/packet"
)

// sentTTL is the initial TTL of tunnel packets. A node that sends a tunnel packet with a lower TTL is forwarding it.
const sentTTL = 64

// BadSource describes what is wrong with the source address of the frame p that a node sends (invariant 4). It returns
// "" if nothing is wrong. It needs no knowledge of the connection.
//
// The function has reports whether an address is a valid tunnel source for the sending node. The function isTransport
// reports whether an address is a valid tunnel source for any node. Both are needed, because a node forwards the tunnel
// packets that still arrive for an address that it no longer holds.
func BadSource(p *packet.Packet, has, isTransport func(netip.Addr) bool) string {
	switch {
	case p.EthType == packet.EthARP:
		if invariant.Unroutable(p.ARPSPA) {
			return "it asks by ARP in the name of an address that exists between bridge and host only"
		}
	case invariant.Unroutable(p.Src):
		return "the source exists between bridge and host only"
	case p.Inner == nil || p.IsICMPError():
	case !has(p.Src) && !(isTransport(p.Src) && p.TTL < sentTTL):
		return "a tunnel packet has another source than the node's transport address"
	case p.Inner.IsIP() && invariant.Unroutable(p.Inner.Src):
		return "the source inside the tunnel exists between bridge and host only"
	}
	return ""
}

// SourceFailure returns the failure for the frame p, whose source address is wrong for the reason why. It returns nil
// if the reason is empty. A Judge reports the failure only once for each node, reason and source address.
func SourceFailure(node, why string, p *packet.Packet) *invariant.Failure {
	if why == "" {
		return nil
	}
	src := p.Src
	if p.EthType == packet.EthARP {
		src = p.ARPSPA
	}
	return &invariant.Failure{Node: node, Detail: fmt.Sprintf("%s: %s", why, p), Cause: why + " " + src.String()}
}
