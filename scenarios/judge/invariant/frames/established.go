package frames

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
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

// podConnections tracks the TCP connections from one Pod to external hosts, and their source addresses after NAT. A
// connection must keep its source while the same Egress applies to the Pod. If the Pod's Egress changes, the existing
// connections are no longer checked, because their servers may no longer recognise them.
type podConnections struct {
	node   *sim.Node
	life   int
	egress string // the result of egressKey
	// firstSource holds the source address of each connection's SYN. The address is invalid if the agent was busy then.
	firstSource   map[connection]netip.Addr
	egressChanged map[connection]bool // the connections that began under an earlier Egress
}

// connection identifies a TCP connection by the addresses and ports that its Pod sees, before NAT.
type connection struct {
	src netip.AddrPort
	dst netip.AddrPort
}

// tunnelledRequest is a request that the client's node has sent into a tunnel.
type tunnelledRequest struct {
	trace uint64     // the request's trace ID
	dst   netip.Addr // its destination after that node's DNAT
}

// noteTunnelled records the destination inside the frame f, if the client's node sends f in a tunnel.
func (c *Checker) noteTunnelled(f frame) {
	if !f.isTunnel() {
		return
	}
	if e, ok := c.world.Exchange(f.Packet); ok && e.From.Node == f.node {
		c.lastTunnelled = tunnelledRequest{f.Trace, f.Inner.Dst}
	}
}

// judgeEstablished checks that the TCP segment f of a Pod's connection leaves the cluster with the same source address
// as the connection's SYN. The agent flushes UDP, SCTP and ICMP flows on purpose, so the rule does not cover those.
// isStale is set if the segment may have a source that the node no longer has, because its connection has lost it.
func (c *Checker) judgeEstablished(f frame) (verdict invariant.Verdict, isStale bool) {
	e, ok := c.world.Exchange(f.Packet)
	isTrial := e.Peek && f.TCPFlags&packet.PSH == 0 // the checks also send data on the scenario's own connections
	if !ok || isTrial || e.From.Pod == "" || e.From.Node == nil {
		return invariant.PassBecause("no-connection-of-a-pod"), false
	}
	isChosenByClientNode := f.node == e.From.Node || c.lastTunnelled == (tunnelledRequest{f.Trace, f.Dst})
	leavesThroughService := isChosenByClientNode && c.isOutside(netip.AddrPortFrom(f.Dst, f.DstPort))
	isDialled := f.Dst == e.Dialled || leavesThroughService
	if !isDialled || c.cluster.PodNetwork(e.Src) == nil || c.cluster.IsTransport(f.Dst) {
		return invariant.PassBecause("not-to-the-outside"), false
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
		if d.node.Heard() && d.node.Idle() { // a busy agent may still use the Pod's previous source
			d.firstSource[k] = f.Src
		} else if c.isLosingEgressIP(d.node, pod, f.Src) {
			delete(d.firstSource, k)
			d.egressChanged[k] = true
		}
		return invariant.PassBecause("first-packet"), false
	case d.egressChanged[k]:
		return invariant.NotJudged(egressChanged), true
	case !known: // The agent was busy when the connection began.
		return invariant.NotJudged(invariant.Unsettled), false
	case first == f.Src:
		return invariant.Decide(nil), false
	}
	why := fmt.Sprintf("an established connection changed its address from %s", first)
	return invariant.Decide(SourceFailure(f.node.Name(), why, f.Packet)), true
}

// isOutside reports whether the TCP server at the given address is on an external host, or on the nameless machine that
// answers for the step "endpoints".
func (c *Checker) isOutside(at netip.AddrPort) bool {
	if c.cluster.ExternalAt(at.Addr()) != nil {
		return true
	}
	if c.cluster.PodNetwork(at.Addr()) != nil {
		return false
	}
	machine, listens := c.world.Answers(at, packet.ProtoTCP)
	return listens && machine == ""
}

// isLosingEgressIP reports whether the Egress IP ip has ceased to apply to the Pod in f, but the agent of node n is
// still processing that change. After a restart of the agent, it may also return true until the agent's watches have
// synced.
func (c *Checker) isLosingEgressIP(n *sim.Node, f history.PodFamily, ip netip.Addr) bool {
	uses := func(v *reference.View) bool { return slices.Contains(v.Leaves(f.Pod, f.V6).IPs, ip) }
	return !uses(c.cluster.View(n)) && c.cluster.Ever(n, uses)
}

// egressKey returns a summary of the state that determines the source address of a Pod's connections to external hosts.
// The summary changes whenever new connections may get a different source. n is the Pod's node, and f identifies the
// Pod and the IP family.
func (c *Checker) egressKey(n *sim.Node, f history.PodFamily) string {
	l := c.cluster.Leaving(n, f)
	if len(l.IPs) == 0 && !l.Undecided {
		return fmt.Sprint(l, n.Transport(f.V6)) // Without an Egress, the source is the node's address.
	}
	if v := c.cluster.View(n); l.Undecided || (len(l.IPs) > 1 && v.IsSplit(v.Egresses[l.Egress])) {
		// The source of a connection then also depends on destinations, zones and holders.
		return fmt.Sprint(l, c.cluster.PlacementChanges(n))
	}
	return fmt.Sprint(l)
}

// markEgressChanged exempts the tracked connections in d from further checks of their source address, if their Pod's
// Egress has changed or the agent of the Pod's node has restarted. f identifies the Pod and the IP family.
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

// markEgressChangedOnNode calls markEgressChanged for each Pod on node n that has tracked connections. The source
// address of these connections is then no longer checked if the Pod's Egress has changed or the node's agent has
// restarted. The method runs before the agent receives an event that can affect an Egress.
func (c *Checker) markEgressChangedOnNode(n *sim.Node) {
	for _, f := range slices.SortedFunc(maps.Keys(c.connectionsByPod), compareFamilies) {
		if d := c.connectionsByPod[f]; d.node == n && len(d.firstSource) > 0 {
			c.markEgressChanged(f, d)
		}
	}
}
