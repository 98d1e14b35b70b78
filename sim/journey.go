package sim

import (
	"net/netip"

	"towtank/internal/sim/journey"
	"towtank/sim/packet"
)

// LastJourney returns the path that the packets of the last probe took. The invariants use it. Inside Peek, it returns
// the last probe of that peek; otherwise it returns the last probe outside any peek.
func (w *World) LastJourney() journey.Journey {
	if w.peek != nil {
		return w.peek.journey
	}
	return w.traffic.journey
}

// saveJourney makes the journey of f the one that World.LastJourney returns.
func (t *traffic) saveJourney(f *flight) {
	if t.w.peek != nil {
		t.w.peek.journey = f.journey
		return
	}
	t.journey = f.journey
}

// flightOf returns the flight that a packet belongs to, or nil.
func (t *traffic) flightOf(p *packet.Packet) *flight {
	if f := t.cur; f != nil && p.Trace == f.id && p.IsIP() {
		return f
	}
	return nil
}

// recordLoss records why p stopped, if it belongs to the current flight. A packet that waits for neighbour resolution
// may still continue.
func (t *traffic) recordLoss(p *packet.Packet, why packet.Event) {
	if f := t.flightOf(p); f != nil {
		f.journey.End = why
	}
}

// lostInSwitch records that the node's switch did not output p to any port.
func (n *Node) lostInSwitch(p *packet.Packet, why packet.Event) {
	if f := n.world.traffic.flightOf(p); f != nil {
		f.noteDestination(n.name, p)
		f.journey.End = why
	}
}

// recordHop adds a frame's passage between two machines to the journey of the current flight. lost is the reason for
// dropping the frame, or nil if it arrives.
func (t *traffic) recordHop(from, to string, p *packet.Packet, lost packet.Event) {
	f := t.flightOf(p)
	if f == nil {
		return
	}
	hop := journey.Hop{From: from, To: to, Dst: p.Dst, Reply: f.delivered, Lost: lost != nil}
	hop.Tunnel = p.Sealed != nil || (p.Inner != nil && !p.IsICMPError())
	if n := t.w.nodes[from]; n != nil && hop.Tunnel {
		hop.CachedFor = n.tunnels.neighbours.age(p.Dst, p.EthDst)
	}
	f.journey.Hops = append(f.journey.Hops, hop)
	f.journey.End = lost
}

// noteDestination adds a Translation to the journey if p is the request and its destination has changed.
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
