package check

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// podFamily is one family of one Pod.
type podFamily struct {
	pod string
	v6  bool
}

func compareFamilies(a, b podFamily) int {
	if c := strings.Compare(a.pod, b.pod); c != 0 || a.v6 == b.v6 {
		return c
	}
	if b.v6 {
		return -1
	}
	return 1
}

// departed has the TCP connections with which a Pod left the cluster, and the address that each of them left with. A
// connection must keep its address as long as the same Egress applies to the Pod. After that nothing is checked:
// whoever is at the other end may not know it any more.
type departed struct {
	node   *sim.Node
	life   int
	leaves string                    // the Egress, as text
	first  map[connection]netip.Addr // with which address each left first
	moved  map[connection]bool       // connections of before
}

// connection names a TCP connection as its Pod knows it.
type connection struct {
	src netip.AddrPort
	dst netip.AddrPort
}

// standing says what is known of a connection.
type standing int

const (
	unknown standing = iota
	known            // it left with an address, and must keep it
	moved            // it may go on with any address
)

// left notes the address with which a TCP connection of a Pod leaves the cluster, and returns the one that it left with
// first. UDP, SCTP and ICMP don't count: the agent flushes those on purpose.
func (c *Checker) left(p *packet.Packet) (netip.Addr, standing) {
	if p.Proto != packet.ProtoTCP {
		return netip.Addr{}, unknown
	}
	e, ok := c.w.Exchange(p)
	if !ok || e.Peek || e.From.Pod == "" || e.From.Node == nil || p.Dst != e.Dialled || c.podNetwork(e.Src) == nil ||
		c.isTransport(p.Dst) {
		return netip.Addr{}, unknown
	}
	f := podFamily{e.From.Pod, e.Src.Is6()}
	k := connection{netip.AddrPortFrom(e.Src, e.SrcPort), netip.AddrPortFrom(p.Dst, p.DstPort)}
	d := c.departed[f]
	if d == nil || d.node != e.From.Node {
		d = &departed{node: e.From.Node, life: e.From.Node.Life(), leaves: c.leaves(e.From.Node, f),
			first: map[connection]netip.Addr{}, moved: map[connection]bool{}}
		c.departed[f] = d
	}
	c.forgetMoved(f, d)
	if p.TCPFlags&packet.SYN != 0 {
		delete(d.moved, k)
		if !d.node.Heard() || !d.node.Idle() {
			// It may leave as the Pod's did before what the agent just heard.
			delete(d.first, k)
			return netip.Addr{}, unknown
		}
		d.first[k] = p.Src
		return p.Src, known
	}
	if d.moved[k] {
		return netip.Addr{}, moved
	}
	first, ok := d.first[k]
	switch {
	case !ok:
		return netip.Addr{}, unknown
	case first != p.Src && !c.opts.Tunnelled:
		// Without tunnels answers come to the Pod's node by another way than its packets leave, and its
		// kernel takes the connection for one of the other end's.
		return first, moved
	case first != p.Src && c.leaving(d.node, f).Plain:
		// No node may have room for the Egress IP: it goes while the connection is open.
		return first, moved
	}
	return first, known
}

// leaves is how a Pod's connections may leave now, as text.
func (c *Checker) leaves(n *sim.Node, f podFamily) string {
	l := c.leaving(n, f)
	if v := c.view(n); l.Undecided || len(l.IPs) > 1 && v.IsSplit(v.Egresses[l.Egress]) {
		// Which address a connection gets depends on destinations, zones and holders too.
		return fmt.Sprint(l, c.historyOf(n).changes)
	}
	return fmt.Sprint(l)
}

// leaving is how a Pod's connections may leave now. Every frame asks, and the answer costs as much as there are Egress
// IPs: it is kept until the node is told something that can change it.
func (c *Checker) leaving(n *sim.Node, f podFamily) reference.Leaving {
	h := c.historyOf(n)
	l, ok := h.leaving[f]
	if !ok {
		if h.leaving == nil {
			h.leaving = map[podFamily]reference.Leaving{}
		}
		l = c.view(n).Leaves(f.pod, f.v6)
		h.leaving[f] = l
	}
	return l
}

// forgetMoved forgets the connections of a Pod if another Egress applies to it now.
func (c *Checker) forgetMoved(f podFamily, d *departed) {
	if len(d.first) == 0 {
		d.leaves, d.life = c.leaves(d.node, f), d.node.Life()
		return
	}
	now := c.leaves(d.node, f)
	if now == d.leaves && d.life == d.node.Life() {
		return
	}
	d.leaves, d.life = now, d.node.Life()
	for k := range d.first {
		d.moved[k] = true
	}
	clear(d.first)
}

// forgetMovedOf calls forgetMoved for all Pods of a node, before its agent hears something new.
func (c *Checker) forgetMovedOf(n *sim.Node) {
	for _, f := range slices.SortedFunc(maps.Keys(c.departed), compareFamilies) {
		if d := c.departed[f]; d.node == n && len(d.first) > 0 {
			c.forgetMoved(f, d)
		}
	}
}

// way names an exchange without an end of its own, as its Pod knows it.
type way struct {
	proto uint8
	connection
}

// wayOf returns the exchange of a Pod that a packet is the question of.
func (c *Checker) wayOf(p *packet.Packet) (way, bool) {
	e, ok := c.w.Exchange(p)
	if !ok || e.Peek || e.Answered || e.From.Pod == "" || p.Proto == packet.ProtoTCP || c.podNetwork(e.Src) == nil {
		return way{}, false
	}
	return way{p.Proto, connection{netip.AddrPortFrom(e.Src, e.SrcPort), netip.AddrPortFrom(p.Dst, p.DstPort)}}, true
}

// leftBy notes by which node a UDP, SCTP or ICMP exchange leaves the cluster, and reports whether it left by another
// node since all nodes were quiet. If so, and without tunnels, the answers reached the Pod's node on another way than
// the packets left. Its kernel then took the answers for new connections to the Pod, until the agent had it forget
// them.
func (c *Checker) leftBy(n *sim.Node, p *packet.Packet) (byAnother bool) {
	if c.opts.Tunnelled {
		return false
	}
	w, ok := c.wayOf(p)
	if !ok {
		return false
	}
	if c.podNetwork(p.Src) == nil {
		c.ways[w] = n
		return false
	}
	by := c.ways[w]
	return by != nil && by != n
}
