package check

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/sim/packet"
)

// unroutable are the networks of addresses that exist only between a bridge and its host.
var unroutable = []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fc01::/16")}

// Unroutable reports whether an address exists only between a bridge and its host.
func Unroutable(a netip.Addr) bool {
	return slices.ContainsFunc(unroutable, func(p netip.Prefix) bool { return p.Contains(a) })
}

// sentTTL is with which TTL nodes send tunnel packets; those with less were sent by another node.
const sentTTL = 64

// BadSource says what is wrong with the source address of a frame that a node sends to the others (invariant 4), "" if
// nothing is. It knows the frame alone. has reports whether the node sends tunnel packets from an address; isTransport
// whether any node does, as a node passes on what was sent to an address that it had.
func BadSource(p *packet.Packet, has, isTransport func(netip.Addr) bool) string {
	switch {
	case p.EthType == packet.EthARP:
		if Unroutable(p.ARPSPA) {
			return "it asks by ARP in the name of an address that exists between bridge and host only"
		}
	case Unroutable(p.Src):
		return "the source exists between bridge and host only"
	case p.Inner == nil || p.IsICMPError():
	case !has(p.Src) && !(isTransport(p.Src) && p.TTL < sentTTL):
		return "a tunnel packet has another source than the node's transport address"
	case p.Inner.IsIP() && Unroutable(p.Inner.Src):
		return "the source inside the tunnel exists between bridge and host only"
	}
	return ""
}

// BadFrames are the sorts of frames that were seen and must not be.
type BadFrames map[badFrame]bool

type badFrame struct {
	node, why string
	src       netip.Addr
}

// Note returns the failure, once for each sort; nothing if why is "".
func (b BadFrames) Note(node, why string, p *packet.Packet) []Result {
	src := p.Src
	if p.EthType == packet.EthARP {
		src = p.ARPSPA
	}
	k := badFrame{node, why, src}
	if why == "" || b[k] {
		return nil
	}
	b[k] = true
	return []Result{{ID: 4, Node: node, Detail: fmt.Sprintf("%s: %s", why, p)}}
}
