package host

import (
	"net/netip"

	"towtank/sim/packet"
)

// Solicit broadcasts an ARP request, or multicasts a neighbour solicitation, for the address ip on the named link. It
// creates no entry in the neighbour table. Open vSwitch in userspace resolves its next hops this way.
func (n *Netns) Solicit(link string, ip netip.Addr) {
	if l := n.links[link]; l != nil {
		n.q.Run(func() { n.solicit(neighKey{l, ip}, packet.MAC{}, n.SourceTo(ip)) })
	}
}

// Confirm probes the neighbour with the address ip on the named link. It returns the neighbour's MAC address, and
// whether the neighbour replied. If a MAC address is cached, Confirm first sends a unicast request to that address.
// Without a cached address or a reply, it sends a broadcast (IPv4) or multicast (IPv6) request. A permanent entry
// counts as a reply, and is not probed.
//
// Confirm must not be called while the packet queue is running.
func (n *Netns) Confirm(link string, ip netip.Addr) (packet.MAC, bool) {
	l := n.links[link]
	if l == nil {
		return packet.MAC{}, false
	}
	k := neighKey{l, ip}
	probe := func(e *neighbour, state nudState) bool {
		e.used = n.now()
		e.probes = 1
		n.neigh.setState(e, state, n.now().Add(retransTime))
		n.q.Run(func() { n.solicit(k, e.mac, netip.Addr{}) })
		return e.state != state
	}
	e := n.neigh.entry(k, n.now())
	if e != nil && e.state == nudPermanent {
		return e.mac, true
	}
	if e != nil && e.state != nudIncomplete && probe(e, nudProbe) {
		return e.mac, true
	}
	if e == nil || e.state != nudIncomplete {
		e = &neighbour{key: k}
		n.neigh.entries[k] = e
	}
	replied := probe(e, nudIncomplete)
	return e.mac, replied
}
