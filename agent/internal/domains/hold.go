package domains

import (
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/packetin"
	"towtank/agent/internal/rule"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

const (
	// answerTimeout is how long a denied packet waits for the copy of an answer, which another thread of ovs-vswitchd may
	// still have. It is also how late the denials of these Pods are reported.
	answerTimeout = 200 * time.Millisecond
	// flowsTimeout is how long it waits for the flows of an address that a rule allows, or for the agent's own query.
	flowsTimeout = 3 * time.Second
	// A Pod's further packets are sent again at once.
	maxHeldPackets, maxHeldBytes = 512, 1 << 20
)

// heldPacket is a packet that policies have denied, and that a rule with domain names may allow in a moment.
type heldPacket struct {
	way   unit.Way
	drop  rule.Drop
	bytes int
	send  func([]openflow.Action)
	timer boundary.Timer
}

// holdUsage is what one address has among the held packets.
type holdUsage struct{ packets, bytes int }

// Hold takes a denied packet, and releases it once.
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
		case (d.awaitsFlows(h.way) || d.Claimed(h.way) != "" || d.isLookingUp(h.way.Client)) && waited < flowsTimeout:
			d.scheduleRelease(h, waited+answerTimeout)
		default:
			d.release(h)
		}
	})
}

// awaitsFlows reports whether a rule allows an address, and the flows for that are not on the switch yet.
func (d *Domains) awaitsFlows(way unit.Way) bool {
	name := unit.PolicyDomain.Of(way)
	return d.state.Opened.Holds(way) && !(d.env.IsClean(name) && d.env.Store.Realised(name))
}

// Opened is called when the flows of an address have changed.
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

// releaseAllowed sends the packets again whose flows are there. It runs after a turn, when all answers are rendered.
func (d *Domains) releaseAllowed() {
	due := d.due
	d.due = nil
	for _, way := range due {
		if !d.state.Opened.Holds(way) || d.awaitsFlows(way) {
			continue
		}
		// The address may be open for another name and port, while the answer that allows this packet is still to come.
		for _, h := range slices.Clone(d.held[way]) {
			if d.state.Judge.Covers(h.drop) {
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
