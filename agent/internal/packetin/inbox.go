// Package packetin is the one way by which packets of the switch reach the agent, on a real node and in the simulator.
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
	"towtank/agent/internal/rule"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// The events of an Inbox are pipeline.Answer, *pipeline.Report, and these.
type (
	// Held is a packet that policies have denied for now. Release has to be called once, with the actions that pass it
	// through the switch again.
	Held struct {
		Drop    rule.Drop
		Bytes   int
		Release func([]openflow.Action)
	}
	// Denied is a packet that policies have dropped, or would have dropped with audit.
	Denied struct{ rule.Drop }
	// Losses has the counters of all meters, and how many reports of denied or refused packets the Inbox has discarded
	// since the last such event.
	Losses struct {
		Meters []openflow.MeterCount
		Missed uint64
	}
)

// Send passes a frame through actions of the switch, as if it came from the port of the packet that is being taken.
type Send func(actions []openflow.Action, frame []byte) error

// A flood of one kind of event leaves room for the others.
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

// Inbox turns packets into events. All events share one queue, so that the loop knows the name of an address when it
// gets the first connection to it. Its methods may be called on any goroutine, except for Drain and CountLosses.
type Inbox struct {
	// Post runs a function on the loop. Handle is called there with each event.
	Post   func(func())
	Handle func(event any)
	// Encryption is the setting of the running agent.
	Encryption string

	refused atomic.Uint64

	mu        sync.Mutex
	queue     []any
	counts    [numKinds]int
	discarded [numKinds]uint64
	counted   uint64 // how many discarded reports the loop knows of
	reported  bool
}

// Take takes a packet of the switch, and keeps no reference to it. The error is that of sending a reply.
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

// Note queues the DNS answer or the report of a connection that a packet is, if it is one.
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

// HeldIn returns the event for a denied packet.
func HeldIn(in *openflow.PacketIn, release func([]openflow.Action)) Held {
	drop, _ := pipeline.Denied(in)
	return Held{Drop: drop, Bytes: len(in.Packet), Release: release}
}

// Hold queues a denied packet. If too many wait, it is released at once.
func (b *Inbox) Hold(in *openflow.PacketIn, release func([]openflow.Action)) {
	if !b.add(held, HeldIn(in, release)) {
		release(pipeline.Release(0))
	}
}

// Reply answers a packet that the pipeline wants refused. It sends a fragment again instead, and before the first one
// of a datagram a packet with which conntrack begins the connection. It changes nothing in the Inbox.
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

// add returns false if there is no room for the event. All events that wait are one task for the loop.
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

// Drain handles the events that wait.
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

// CountLosses handles the events that wait, and then Losses. The meters have counted the copies that were discarded.
func (b *Inbox) CountLosses(meters []openflow.MeterCount) {
	b.Drain()
	b.mu.Lock()
	missed := b.discarded[reports] - b.counted
	b.counted = b.discarded[reports]
	b.mu.Unlock()
	b.Handle(Losses{Meters: meters, Missed: missed})
}

// TakeReported reports whether a packet has come since the last call, so that the meters may have changed.
func (b *Inbox) TakeReported() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	reported := b.reported
	b.reported = false
	return reported
}

// LostAnswers returns how many packets of DNS answers were discarded.
func (b *Inbox) LostAnswers() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.discarded[answers]
}

// Refused returns how many packets were answered with a refusal.
func (b *Inbox) Refused() uint64 { return b.refused.Load() }
