package sim

import (
	"net/netip"

	"towtank/datapath/openflow"
	"towtank/sim/host"
	"towtank/sim/journey"
	"towtank/sim/packet"
)

// LastJourney returns the path that the packets of the last probe took, for the invariant checks. Inside World.Peek, it
// describes the last probe of that Peek. Otherwise it describes the last probe that was sent outside any Peek.
func (w *World) LastJourney() journey.Journey {
	if w.peek != nil {
		return w.peek.journey
	}
	return w.traffic.journey
}

// saveJourney saves the packet path recorded in f as the result of World.LastJourney.
func (t *traffic) saveJourney(f *flight) {
	if t.w.peek != nil {
		t.w.peek.journey = f.journey
		return
	}
	t.journey = f.journey
}

// flightOf returns the record of the probe that is being sent, if p is one of that probe's IP packets. Otherwise it
// returns nil.
func (t *traffic) flightOf(p *packet.Packet) *flight {
	if f := t.cur; f != nil && p.Trace == f.id && p.IsIP() {
		return f
	}
	return nil
}

// recordLoss records why packet p has stopped, if p belongs to the probe that is being sent. The stop may be temporary,
// because a packet that waits for neighbour resolution can still continue.
func (t *traffic) recordLoss(p *packet.Packet, why packet.Event) {
	if f := t.flightOf(p); f != nil {
		f.journey.End = why
	}
}

// lostInSwitch records why the node's switch did not output packet p to any port, if p belongs to the probe that is
// being sent.
func (n *Node) lostInSwitch(p *packet.Packet, why packet.Event) {
	if f := n.world.traffic.flightOf(p); f != nil {
		f.noteDestination(n.name, p)
		f.journey.End = why
	}
}

// recordDropsOf makes the namespace ns report where it drops the packets of probes. The namespace belongs to the
// named node, or to a Pod on that node if inPod is set.
func (t *traffic) recordDropsOf(ns *host.Netns, node string, inPod bool) {
	locate := func(d journey.Drop) journey.Drop {
		d.Node = node
		d.InPod = inPod
		return d
	}
	ns.OnDrop = func(p *packet.Packet, d journey.Drop) {
		// Unlike flightOf, accept a reply that has no route, and so has no Ethernet header yet.
		if f := t.cur; f != nil && p.Trace == f.id && p.EthType != packet.EthARP {
			f.setDrop(p, locate(d))
		}
	}
	ns.OnDiversion = func(p *packet.Packet, d journey.Drop) {
		if f := t.flightOf(p); f != nil {
			f.journey.Diversion = locate(d)
		}
	}
}

// lostAtFlow records that the node's switch has output the packet p to no port, after p has matched the flow last.
func (n *Node) lostAtFlow(p *packet.Packet, last *openflow.Flow) {
	isTyped := len(n.typedFlows) > 0 && n.typedFlows[last.String()]
	drop := journey.Drop{Stage: journey.AtFlow, Table: last.Table(), Node: n.name, Typed: isTyped}
	n.world.traffic.flightOf(p).setDrop(p, drop)
}

// recordTypedFlows records the flows that a command has added to the node's switch, which had the flows before.
func (n *Node) recordTypedFlows(before []*openflow.Flow) {
	isOld := map[string]bool{}
	for _, f := range before {
		isOld[f.String()] = true
	}
	typed := map[string]bool{}
	for _, f := range n.sw.Flows() {
		if text := f.String(); !isOld[text] || n.typedFlows[text] {
			typed[text] = true
		}
	}
	n.typedFlows = typed
}

// setDrop records where the packet p was dropped. The zero Drop records that p has moved on. A refusal leaves the
// record of the refused packet, unless a typed object drops the refusal. f may be nil.
func (f *flight) setDrop(p *packet.Packet, d journey.Drop) {
	if f == nil {
		return
	}
	inner := p.Unsealed()
	for inner.Inner != nil && !inner.IsICMPError() {
		inner = inner.Inner
	}
	if !isRefusal(inner) || d.Typed {
		f.journey.Drop = d
	}
}

// charged records that the node's switch has charged packet p to meter m, if m limits a bandwidth and p is the request
// of the probe that is being sent.
func (n *Node) charged(p *packet.Packet, m openflow.Meter) {
	if f := n.world.traffic.flightOf(p); f != nil && !f.delivered && !m.PktPS {
		f.journey.Meters = append(f.journey.Meters, journey.Meter{Node: n.name, Meter: m})
	}
}

// recordHop records that frame p passes between two machines, if p belongs to the probe that is being sent. dropReason
// is nil if the frame arrives.
func (t *traffic) recordHop(from, to string, p *packet.Packet, dropReason packet.Event) {
	f := t.flightOf(p)
	if f == nil {
		return
	}
	from, to = t.w.machineAt(from), t.w.machineAt(to)
	hop := journey.Hop{From: from, To: to, Dst: p.Dst, Card: p.EthSrc, Reply: f.delivered, Lost: dropReason != nil}
	hop.Tunnel = p.Sealed != nil || (p.Inner != nil && !p.IsICMPError())
	if n := t.w.nodes[from]; n != nil && hop.Tunnel {
		hop.CachedFor = n.tunnels.neighbours.age(p.Dst, p.EthDst)
	}
	f.journey.Hops = append(f.journey.Hops, hop)
	f.journey.End = dropReason
	f.setDrop(p, journey.Drop{})
}

// noteDestination records a destination NAT on the named node in f.journey, if packet p has a new destination. It
// ignores replies, refusals and tunnel packets.
func (f *flight) noteDestination(node string, p *packet.Packet) {
	isReply := f.delivered || (p.Src == f.dialled && p.DstPort == f.sport)
	if isReply || isRefusal(p) || p.Inner != nil {
		return
	}
	to := netip.AddrPortFrom(p.Dst, p.DstPort)
	was := f.journey.Endpoint()
	if !was.IsValid() {
		was = netip.AddrPortFrom(f.dialled, f.port)
	}
	if to != was {
		t := journey.Translation{Node: node, To: to, AtStart: len(f.journey.Hops) == 0}
		f.journey.Translations = append(f.journey.Translations, t)
	}
}
