package frames

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/internal/invariant"
	"towtank/internal/invariant/history"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

func compareFamilies(a, b history.PodFamily) int {
	if c := strings.Compare(a.Pod, b.Pod); c != 0 || a.V6 == b.V6 {
		return c
	}
	if b.V6 {
		return -1
	}
	return 1
}

// podConnections has the TCP connections with which a Pod left the cluster, and the address that each of them left with. A
// connection must keep its address as long as the same Egress applies to the Pod. After that nothing is checked:
// whoever is at the other end may not know it any more.
type podConnections struct {
	node   *sim.Node
	life   int
	egress string // the Egress, as text
	// firstSource is invalid for a connection that began while the agent was behind.
	firstSource   map[connection]netip.Addr
	egressChanged map[connection]bool // connections of before
}

// connection names a TCP connection as its Pod knows it.
type connection struct {
	src netip.AddrPort
	dst netip.AddrPort
}

// checkEstablished checks that a packet of a Pod's TCP connection leaves the cluster with the address that its first packet
// had. UDP, SCTP and ICMP don't count: the agent flushes those on purpose. It reports whether the other rules apply.
func (c *Checker) checkEstablished(f frame) bool {
	if f.Proto != packet.ProtoTCP {
		return true
	}
	e, ok := c.world.Exchange(f.Packet)
	if !ok || e.Peek || e.From.Pod == "" || e.From.Node == nil || f.Dst != e.Dialled ||
		c.cluster.PodNetwork(e.Src) == nil || c.cluster.IsTransport(f.Dst) {
		return true
	}
	pod := history.PodFamily{Pod: e.From.Pod, V6: e.Src.Is6()}
	k := connection{netip.AddrPortFrom(e.Src, e.SrcPort), netip.AddrPortFrom(f.Dst, f.DstPort)}
	d := c.connectionsByPod[pod]
	if d == nil || d.node != e.From.Node {
		d = &podConnections{node: e.From.Node, life: e.From.Node.Life(), egress: c.egressKey(e.From.Node, pod),
			firstSource: map[connection]netip.Addr{}, egressChanged: map[connection]bool{}}
		c.connectionsByPod[pod] = d
	}
	c.markEgressChanged(pod, d)
	first := d.firstSource[k]
	known := first.IsValid()
	switch {
	case f.TCPFlags&packet.SYN != 0:
		delete(d.egressChanged, k)
		d.firstSource[k] = netip.Addr{}
		if d.node.Heard() && d.node.Idle() { // else it may leave as the Pod's did before what the agent just heard
			d.firstSource[k] = f.Src
		} else if c.isLosingEgressIP(d.node, pod, f.Src) {
			delete(d.firstSource, k)
			d.egressChanged[k] = true
		}
	case d.egressChanged[k]:
		c.judge.Skip(establishedRule, egressChanged)
		return invariant.Unroutable(f.Src)
	case known && first == f.Src:
		c.judge.Pass(establishedRule)
	case known:
		why := fmt.Sprintf("an established connection changed its address from %s", first)
		c.judge.Decide(establishedRule, SourceFailure(f.node.Name(), why, f.Packet))
		return invariant.Unroutable(f.Src)
	}
	return true
}

// isLosingEgressIP reports whether a change that the agent is still working on takes an Egress IP away from a Pod. A
// restart counts as such a change until the agent has its lists.
func (c *Checker) isLosingEgressIP(n *sim.Node, f history.PodFamily, ip netip.Addr) bool {
	uses := func(v *reference.View) bool { return slices.Contains(v.Leaves(f.Pod, f.V6).IPs, ip) }
	return !uses(c.cluster.View(n)) && c.cluster.Ever(n, uses)
}

// egressKey is how a Pod's connections may leave now, as text.
func (c *Checker) egressKey(n *sim.Node, f history.PodFamily) string {
	l := c.cluster.Leaving(n, f)
	if v := c.cluster.View(n); l.Undecided || (len(l.IPs) > 1 && v.IsSplit(v.Egresses[l.Egress])) {
		// Which address a connection gets depends on destinations, zones and holders too.
		return fmt.Sprint(l, c.cluster.PlacementChanges(n))
	}
	return fmt.Sprint(l)
}

// markEgressChanged forgets the connections of a Pod if another Egress applies to it now.
func (c *Checker) markEgressChanged(f history.PodFamily, d *podConnections) {
	if len(d.firstSource) == 0 {
		d.egress, d.life = c.egressKey(d.node, f), d.node.Life()
		return
	}
	now := c.egressKey(d.node, f)
	if now == d.egress && d.life == d.node.Life() {
		return
	}
	for k, first := range d.firstSource {
		if first.IsValid() || now != d.egress {
			d.egressChanged[k] = true
			delete(d.firstSource, k)
		}
	}
	d.egress, d.life = now, d.node.Life()
}

// markEgressChangedOnNode calls forgetMoved for all Pods of a node, before its agent hears something new.
func (c *Checker) markEgressChangedOnNode(n *sim.Node) {
	for _, f := range slices.SortedFunc(maps.Keys(c.connectionsByPod), compareFamilies) {
		if d := c.connectionsByPod[f]; d.node == n && len(d.firstSource) > 0 {
			c.markEgressChanged(f, d)
		}
	}
}
