package host

import (
	"net/netip"

	"towtank/sim/packet"
)

// Solicit asks all machines on a link for the MAC address of a neighbour, without an entry in the neighbour table. Open
// vSwitch in userspace asks that way.
func (n *Netns) Solicit(link string, ip netip.Addr) {
	if l := n.links[link]; l != nil {
		n.q.Run(func() { n.solicit(neighKey{l, ip}, packet.MAC{}, n.SourceTo(ip)) })
	}
}

// Confirm returns the MAC address of a neighbour after a new request. It first asks the machine that the table names,
// and asks all machines only if that one does not reply. No packet waits for the reply, so the request has the link's
// own address as its sender. Confirm must not be called while a packet is under way.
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
	if e != nil && (e.state == nudPermanent || (e.state != nudIncomplete && probe(e, nudProbe))) {
		return e.mac, true
	}
	if e == nil || e.state != nudIncomplete {
		e = &neighbour{key: k}
		n.neigh.entries[k] = e
	}
	replied := probe(e, nudIncomplete)
	return e.mac, replied
}
