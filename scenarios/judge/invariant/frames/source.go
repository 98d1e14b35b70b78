package frames

import (
	"fmt"
	"net/netip"

	"towtank/scenarios/judge/invariant"
	"towtank/sim/packet"
)

// sentTTL is the initial TTL of tunnel packets. A node that sends a tunnel packet with a lower TTL is forwarding it.
const sentTTL = 64

// BadSource returns a message if the frame p has a source address that the sending node must not use (invariant 4). It
// returns "" if the source is acceptable. It looks only at the frame, not at the frame's connection.
//
// The two callbacks validate the outer source of a tunnel packet. isOwnSource must report whether the sending node may
// use an address as such a source. isTransport must report whether any node may. BadSource needs isTransport for
// forwarded tunnel packets, which keep the source of the node that created them.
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
