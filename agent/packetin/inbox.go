// Package packetin handles all packets that the switch sends to the agent, on real nodes and in the simulator. Start
// with Inbox.Take.
//
//	switch ──▶ Inbox.Take ──▶ bounded queue ──▶ Loop.Handle: Answer, Held, Report, Denied
//	               └──▶ refusals and fragments go straight back, so that a flood of them delays nothing else
package packetin

import (
	"bytes"
	"errors"
	"sync"
	"sync/atomic"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/datapath/openflow"
)

// Held, Denied and Losses are events that an Inbox passes to its Handle function. Handle also receives the types
// pipeline.Answer and *pipeline.Report.
type (
	// Held is a packet that policies have denied, but that a pending DNS reply may allow. The receiver must call
	// Release exactly once, with the actions that send the packet through the switch again.
	Held struct {
		Drop    rule.Drop
		Bytes   int
		Release func([]openflow.Action)
	}
	// Denied is a packet that policies have dropped, or in audit mode would have dropped.
	Denied struct{ rule.Drop }
	// Losses has the counters of all meters, and how many reports of denied or refused packets the Inbox has discarded
	// since the last such event.
	Losses struct {
		Meters []openflow.MeterCount
		Missed uint64
	}
)

// Send injects a frame into the switch with the given actions, as if it had arrived on the same port as the packet that
// is being processed.
type Send func(actions []openflow.Action, frame []byte) error

// eventKind is a class of events with its own queue limit, so that a flood of one kind leaves room for the other kinds.
type eventKind int

const (
	answers eventKind = iota
	held
	copies  // reports of allowed connections
	reports // the other reports
	denials
	numKinds
)

var maxQueued = [numKinds]int{answers: 4000, held: 4000, copies: 4000, reports: 4000, denials: 1000}

// Inbox turns packets from the switch into events for the agent's loop. All events share one queue, so that the loop
// sees a DNS reply before the first connection to an address in that reply. The methods may be called on any goroutine,
// except for Drain and CountLosses, which must run on the loop.
type Inbox struct {
	// Post runs a function on the loop. Handle is called there with each event.
	Post   func(func())
	Handle func(event any)
	// Encryption is the value of config.Config.Encryption, which affects how Reply sends a reset or an ICMP error.
	Encryption string

	refused atomic.Uint64

	mu        sync.Mutex
	queue     []any
	counts    [numKinds]int
	discarded [numKinds]uint64
	counted   uint64 // discarded reports already included in a Losses event
	reported  bool
}

// Take processes a packet-in from the switch, and queues the resulting events. If the pipeline has marked the packet
// for refusal, Take also calls Reply at once, and returns Reply's error. Take keeps no reference to the packet-in.
func (b *Inbox) Take(in *openflow.PacketIn, send Send) error {
	if pipeline.IsHeld(in.Userdata) {
		frame := bytes.Clone(in.Packet)
		b.Hold(in, func(actions []openflow.Action) { _ = send(actions, frame) }) // a retransmission makes up for a loss
		return nil
	}
	b.Note(in)
	if drop, is := pipeline.Denied(in); is {
		b.add(denials, Denied{drop})
	}
	refused, err := b.Reply(in, send)
	if refused {
		b.refused.Add(1)
	}
	return err
}

// Note queues an event if the packet-in is the copy of a DNS reply or the report of a connection. It ignores other
// packet-ins.
func (b *Inbox) Note(in *openflow.PacketIn) {
	if pipeline.IsAnswer(in.Userdata) {
		if a, ok := pipeline.AnswerIn(in); ok {
			b.add(answers, a)
		}
		return
	}
	switch r, ok := pipeline.Reported(in); {
	case ok && r.Copied:
		b.add(copies, &r)
	case ok:
		b.add(reports, &r)
	}
}

// HeldIn builds the Held event for a packet-in that carries a denied packet. The callback becomes Held.Release, and
// must send that packet through the switch again.
func HeldIn(in *openflow.PacketIn, release func([]openflow.Action)) Held {
	drop, _ := pipeline.Denied(in)
	return Held{Drop: drop, Bytes: len(in.Packet), Release: release}
}

// Hold queues a Held event for a denied packet, which the agent delays in case a pending DNS reply allows it. The
// callback must send the packet through the switch again. If the queue is full, Hold runs the callback immediately.
func (b *Inbox) Hold(in *openflow.PacketIn, release func([]openflow.Action)) {
	if !b.add(held, HeldIn(in, release)) {
		release(pipeline.Release(0))
	}
}

// Reply sends a TCP reset or an ICMP error for a packet that the pipeline has marked for refusal, and reports whether
// it sent one. It does not modify the Inbox.
//
// An IP fragment is not refused, but sent through the switch again. Before the first fragment of a UDP datagram, Reply
// also sends an empty datagram that creates the conntrack entry.
func (b *Inbox) Reply(in *openflow.PacketIn, send Send) (refused bool, err error) {
	if len(in.Userdata) == 0 || in.Userdata[0] != pipeline.UserdataRefuse {
		return false, nil
	}
	if opener, is := Fragment(in.Packet); is {
		if opener != nil {
			err = send(pipeline.BeginConnection(), opener)
		}
		return false, errors.Join(err, send(pipeline.SendAgain(), in.Packet))
	}
	frame := Refuse(in.Packet, pipeline.VirtualMAC)
	if frame == nil {
		return false, nil
	}
	err = send(pipeline.RefuseOn(&config.Config{Encryption: b.Encryption}, in.TunnelPeer()), frame)
	return err == nil, err
}

// add queues the event and returns true, unless the queue already has the maximum number of events of kind k. It posts
// Drain to the agent's loop only when the queue was empty, so that one task handles all queued events.
func (b *Inbox) add(k eventKind, event any) bool {
	b.mu.Lock()
	b.reported = true
	hasRoom := b.counts[k] < maxQueued[k]
	if hasRoom {
		b.counts[k]++
		b.queue = append(b.queue, event)
	} else {
		b.discarded[k]++
	}
	first := hasRoom && len(b.queue) == 1
	b.mu.Unlock()
	if first {
		b.Post(b.Drain)
	}
	return hasRoom
}

// Drain calls Handle for each queued event, in order, and empties the queue.
func (b *Inbox) Drain() {
	b.mu.Lock()
	batch := b.queue
	b.queue = nil
	b.counts = [numKinds]int{}
	b.mu.Unlock()
	for _, event := range batch {
		b.Handle(event)
	}
}

// CountLosses drains the queue, and then calls Handle with a Losses event for the given meter counters. The event also
// counts the reports of denied or refused packets that the Inbox has discarded. Discarded reports of allowed
// connections are not included, because the meters' counters already account for them.
func (b *Inbox) CountLosses(meters []openflow.MeterCount) {
	b.Drain()
	b.mu.Lock()
	missed := b.discarded[reports] - b.counted
	b.counted = b.discarded[reports]
	b.mu.Unlock()
	b.Handle(Losses{Meters: meters, Missed: missed})
}

// TakeReported reports whether a packet from the switch has produced an event since the last call. If so, the counters
// of the OpenFlow meters that limit such packets may have changed.
func (b *Inbox) TakeReported() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	reported := b.reported
	b.reported = false
	return reported
}

// LostAnswers returns how many packets of DNS replies were discarded because the queue was full.
func (b *Inbox) LostAnswers() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.discarded[answers]
}

// Refused returns how many packets Take has rejected with a TCP reset or an ICMP error.
func (b *Inbox) Refused() uint64 { return b.refused.Load() }
