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
// isOwnSource reports whether an address is a valid tunnel source for the sending node. isTransport reports whether an
// address is a valid tunnel source for any node. BadSource uses isTransport for forwarded tunnel packets, which keep
// the source of the node that created them.
func BadSource(p *packet.Packet, isOwnSource, isTransport func(netip.Addr) bool) string {
	switch {
	case p.EthType == packet.EthARP:
		if invariant.Unroutable(p.ARPSPA) {
			return "it asks by ARP in the name of an address that exists between bridge and host only"
		}
	case invariant.Unroutable(p.Src):
		return "the source exists between bridge and host only"
	case p.Inner == nil || p.IsICMPError():
	case !isOwnSource(p.Src) && !(isTransport(p.Src) && p.TTL < sentTTL):
		return "a tunnel packet has another source than the node's transport address"
	case p.Inner.IsIP() && invariant.Unroutable(p.Inner.Src):
		return "the source inside the tunnel exists between bridge and host only"
	}
	return ""
}

// SourceFailure returns a failure on the given node for the frame p. problem describes what is wrong with the frame's
// source address. If problem is empty, the result is nil. A Judge reports the failure only once for each node, problem
// and source address.
func SourceFailure(node, problem string, p *packet.Packet) *invariant.Failure {
	if problem == "" {
		return nil
	}
	src := p.Src
	if p.EthType == packet.EthARP {
		src = p.ARPSPA
	}
	return &invariant.Failure{Node: node, Detail: fmt.Sprintf("%s: %s", problem, p),
		Cause: problem + " " + src.String()}
}
