package domains

import (
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/packetin"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/unit"
	"towtank/datapath/openflow"
)

const (
	// answerTimeout is how long a denied packet is held in case the copy of a DNS reply is still queued in another
	// thread of ovs-vswitchd. Denials of Pods with domain name rules are therefore reported this much later.
	answerTimeout = 200 * time.Millisecond
	// flowsTimeout is the longest that a packet is held while the flows that allow its destination are being installed,
	// or while a query of the agent is in progress.
	flowsTimeout = 3 * time.Second
	// These limit the held packets of one client address. Further packets are released immediately.
	maxHeldPackets, maxHeldBytes = 512, 1 << 20
)

// heldPacket is a denied packet that the agent keeps for a short time, because a DNS reply that is still being
// processed may make a policy rule allow it.
type heldPacket struct {
	way   unit.Way
	drop  rule.Drop
	bytes int
	send  func([]openflow.Action)
	timer boundary.Timer
}

// holdUsage is the number and total size of the denied packets from one Pod address that the agent is delaying (see
// Domains.Hold).
type holdUsage struct{ packets, bytes int }

// Hold delays a packet that policies have denied, because a DNS reply that is still being processed may allow the
// packet. The delay ends when flows that allow the packet are installed, or when a timeout expires. Hold then calls
// p.Release exactly once, which sends the packet through the policies again. If too many packets from the same client
// are waiting, there is no delay.
func (d *Domains) Hold(p packetin.Held) {
	drop := p.Drop
	send := p.Release
	d.Denied(drop)
	h := &heldPacket{way: unit.Way{Client: drop.From, Server: drop.To}, drop: drop, bytes: p.Bytes, send: send}
	usage := d.heldUsage[drop.From]
	if usage.packets >= maxHeldPackets || usage.bytes+h.bytes > maxHeldBytes {
		send(pipeline.Release(d.generation))
		return
	}
	d.counts.Held++
	d.heldUsage[drop.From] = holdUsage{usage.packets + 1, usage.bytes + h.bytes}
	d.held[h.way] = append(d.held[h.way], h)
	d.scheduleRelease(h, answerTimeout)
	if d.state.Opened.Holds(h.way) {
		d.markDue(h.way)
	}
}

func (d *Domains) scheduleRelease(h *heldPacket, waited time.Duration) {
	h.timer = d.env.Clock.AfterFunc(answerTimeout, boundary.Background, func() {
		switch {
		case h.send == nil: // the timer was due when it was stopped
		case d.mayBeAllowedSoon(h.way) && waited < flowsTimeout:
			d.scheduleRelease(h, waited+answerTimeout)
		default:
			d.release(h)
		}
	})
}

// mayBeAllowedSoon reports whether pending work may soon allow the Pod address way.Client to reach way.Server. The work
// is the installation of flows, the confirmation of a DNS reply over TCP, or any DNS lookup of the agent for that Pod.
func (d *Domains) mayBeAllowedSoon(way unit.Way) bool {
	return d.awaitsFlows(way) || d.UnconfirmedName(way) != "" || d.isLookingUp(way.Client)
}

// awaitsFlows reports whether a rule with domain names allows way.Client to reach way.Server, but the switch does not
// have the flows for that yet.
func (d *Domains) awaitsFlows(way unit.Way) bool {
	name := unit.PolicyDomain.Of(way)
	return d.state.Opened.Holds(way) && !(d.env.IsClean(name) && d.env.Store.Realised(name))
}

// Opened is called when the flows that allow the Pod address way.Client to reach way.Server have been installed,
// updated or removed. It schedules a new check of the denied packets between these addresses that Hold is delaying.
func (d *Domains) Opened(way unit.Way) {
	d.generation++
	if len(d.held[way]) > 0 {
		d.markDue(way)
	}
}

func (d *Domains) markDue(way unit.Way) {
	d.due = append(d.due, way)
	d.env.Wake()
}

// releaseAllowed re-injects the denied packets that Hold is delaying and that the installed flows now allow. It runs at
// the end of a loop iteration, after the flows for all new DNS replies have been rendered.
func (d *Domains) releaseAllowed() {
	due := d.due
	d.due = nil
	for _, way := range due {
		if !d.state.Opened.Holds(way) || d.awaitsFlows(way) {
			continue
		}
		// The address may be allowed for a different name and port, while the reply that allows this packet has not
		// arrived yet.
		for _, h := range slices.Clone(d.held[way]) {
			if d.state.Judge.AllowedByDomain(h.drop) {
				d.release(h)
			}
		}
	}
}

func (d *Domains) release(h *heldPacket) {
	h.timer.Stop()
	remove(d.held, h.way, h)
	usage := d.heldUsage[h.way.Client]
	d.heldUsage[h.way.Client] = holdUsage{usage.packets - 1, usage.bytes - h.bytes}
	if usage.packets == 1 {
		delete(d.heldUsage, h.way.Client)
	}
	h.send(pipeline.Release(d.generation))
	h.send = nil
}
