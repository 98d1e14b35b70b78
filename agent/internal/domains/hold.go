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
	// awaitAnswer is how long a denied packet waits for the copy of an answer, which another thread of ovs-vswitchd may
	// still have. It is also how late the denials of these Pods are reported.
	awaitAnswer = 200 * time.Millisecond
	// awaitFlows is how long it waits for the flows of an address that a rule allows, or for the agent's own query.
	awaitFlows = 3 * time.Second
	// A Pod's further packets are sent again at once.
	mostHeld, mostHeldBytes = 512, 1 << 20
)

// held is a packet that policies have denied, and that a rule with domain names may allow in a moment.
type held struct {
	way   unit.Way
	drop  rule.Drop
	bytes int
	send  func([]openflow.Action)
	timer boundary.Timer
}

// holding is what one address has among the held packets.
type holding struct{ packets, bytes int }

// Hold takes a denied packet, and releases it once.
func (d *Domains) Hold(p packetin.Held) {
	drop := p.Drop
	send := p.Release
	d.Denied(drop)
	h := &held{way: unit.Way{Client: drop.From, Server: drop.To}, drop: drop, bytes: p.Bytes, send: send}
	has := d.holding[drop.From]
	if has.packets >= mostHeld || has.bytes+h.bytes > mostHeldBytes {
		send(pipeline.Release(d.generation))
		return
	}
	d.counts.Held++
	d.holding[drop.From] = holding{has.packets + 1, has.bytes + h.bytes}
	d.held[h.way] = append(d.held[h.way], h)
	d.wait(h, awaitAnswer)
	if d.state.Opened.Holds(h.way) {
		d.noteDue(h.way)
	}
}

func (d *Domains) wait(h *held, waited time.Duration) {
	h.timer = d.env.Clock.AfterFunc(awaitAnswer, boundary.Background, func() {
		switch {
		case h.send == nil: // the timer was due when it was stopped
		case (d.opening(h.way) || d.Claimed(h.way) != "" || d.isLookingUp(h.way.Client)) && waited < awaitFlows:
			d.wait(h, waited+awaitAnswer)
		default:
			d.release(h)
		}
	})
}

// opening reports whether a rule allows an address, and the flows for that are not on the switch yet.
func (d *Domains) opening(way unit.Way) bool {
	name := unit.PolicyDomain.Of(way)
	return d.state.Opened.Holds(way) && !(d.env.IsClean(name) && d.env.Store.Realised(name))
}

// Opened is called when the flows of an address have changed.
func (d *Domains) Opened(way unit.Way) {
	d.generation++
	if len(d.held[way]) > 0 {
		d.noteDue(way)
	}
}

func (d *Domains) noteDue(way unit.Way) {
	d.due = append(d.due, way)
	d.env.Wake()
}

// releaseAllowed sends the packets again whose flows are there. It runs after a turn, when all answers are rendered.
func (d *Domains) releaseAllowed() {
	due := d.due
	d.due = nil
	for _, way := range due {
		if !d.state.Opened.Holds(way) || d.opening(way) {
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

func (d *Domains) release(h *held) {
	h.timer.Stop()
	remove(d.held, h.way, h)
	has := d.holding[h.way.Client]
	d.holding[h.way.Client] = holding{has.packets - 1, has.bytes - h.bytes}
	if has.packets == 1 {
		delete(d.holding, h.way.Client)
	}
	h.send(pipeline.Release(d.generation))
	h.send = nil
}
