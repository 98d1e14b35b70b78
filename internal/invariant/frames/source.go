package frames

import (
	"fmt"
	"net/netip"

	"towtank/internal/invariant"
	"towtank/sim/packet"
)

// sentTTL is with which TTL nodes send tunnel packets; those with less were sent by another node.
const sentTTL = 64

// BadSource says what is wrong with the source address of a frame that a node sends to the others (invariant 4), "" if
// nothing is. It knows the frame alone. has reports whether the node sends tunnel packets from an address; isTransport
// whether any node does, as a node passes on what was sent to an address that it had.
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

// SourceFailure returns the failure of a frame with a wrong source. It is reported once for each reason and address.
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
