// Package handover keeps connections alive while their Egress IP moves to another node, by copying their conntrack
// entries to the new holder. It needs the kernel datapath. Start with Handovers.Take in take.go, which is the new
// holder's side; give.go has the side of the other nodes.
//
//	              new holder                                 old holder
//	Copying       AskAll ──────────────────────────────────▶ lists its entries, and keeps forwarding
//	              restores them ◀─────────────────── Answer
//	Completing    adds and announces the address
//	              AskRest ─────────────────────────────────▶ lists the changes since then
//	              restores them ◀─────────────────── Answer
//	              claims the address ──────────────────────▶ removes the address
//
// If the old holder is dead or does not reply, the nodes of the Pods know the connections, but not their translated
// source ports. Linux preserves a source port unless it is in use, so the new holder assumes that it was preserved.
//
//	              new holder                                 every node
//	Recovering    adds and announces the address
//	              AskPods ─────────────────────────────────▶ lists the connections of its Pods
//	              restores them ◀─────────────────── Answer
//	              Wake ────────────────────────────────────▶ makes the Pods send an acknowledgement
//
// If the assumed port is wrong, the server replies to that acknowledgement with a reset, so the Pod does not hang.
// Every phase has a timeout, and the address moves in any case.
package handover

import (
	"maps"
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
)

// Phase is the current step in the handover of an Egress IP to this node. A handover copies the conntrack entries of
// the address's open connections.
type Phase int

// The phases in which this node takes over the connections of an Egress IP. None means that no handover is in progress.
// The package comment shows the messages of each phase.
const (
	None Phase = iota
	Copying
	Completing
	Recovering
)

// Addresses is the interface through which Handovers learns which node holds each Egress IP. Package addresses
// implements it.
type Addresses interface {
	// IsOurs reports whether this node holds an address or has been chosen to hold it.
	IsOurs(netip.Addr) bool
	// IsLocal reports whether an address is on this node, and an Egress uses it.
	IsLocal(netip.Addr) bool
	// IsUp reports whether this node forwards traffic for an address and has announced it.
	IsUp(netip.Addr) bool
	// HolderOf returns the node that most likely holds an address, or "".
	HolderOf(netip.Addr) string
}

// Handovers copies conntrack entries between nodes when an Egress IP moves, so that open connections survive. It plays
// all three roles: the node that takes the address, the node that gives it up, and the node of a Pod that uses it.
type Handovers struct {
	env       *concern.Env
	view      *state.View
	seams     *state.HandoverSeams
	addresses Addresses
	pipeline  func() *pipeline.Node

	phases reads.Mutable[netip.Addr, Phase]
	moves  []*move
	writes []func() // queue of conntrack writes; the first is in progress
	// replies has what this node has sent for each move of another node, to answer that move's later requests.
	replies       map[moveKey]*replyState
	flushRequests map[Exit]*flushRequest
}

// New returns a Handovers with no handover in progress.
func New(env *concern.Env, addresses Addresses, pipeline func() *pipeline.Node) *Handovers {
	s := env.State
	return &Handovers{
		env: env, view: s.View, seams: s.Handover, addresses: addresses, pipeline: pipeline,
		phases: reads.NewTable[netip.Addr, Phase](s.Graph), replies: map[moveKey]*replyState{},
		flushRequests: map[Exit]*flushRequest{},
	}
}

// Possible reports whether this node can copy the conntrack entries of an Egress IP to or from another node. All of
// these conditions must hold:
//
//   - The agent was given the functions that a handover needs, such as access to conntrack (state.HandoverSeams).
//   - Open vSwitch uses the kernel datapath.
//   - This node has a tunnel.
func (h *Handovers) Possible() bool {
	return h.seams != nil && h.view.InKernel() && h.view.Cfg.HasTunnel()
}

// Phase returns the current step in the handover of the Egress IP ip to this node, or None if there is no such
// handover. Flows that were computed from the result are recomputed when the phase changes.
func (h *Handovers) Phase(ip netip.Addr) Phase { return h.phases.Get(ip) }

// Receive handles a handover message from another agent, or from this agent itself.
func (h *Handovers) Receive(m boundary.Handover) {
	if h.seams == nil {
		return
	}
	switch m.Step {
	case boundary.AskAll, boundary.AskRest:
		h.replyAsHolder(m)
	case boundary.AskPods:
		h.replyForPods(m)
	case boundary.Answer:
		maps.DeleteFunc(h.flushRequests, func(_ Exit, f *flushRequest) bool { return f.id == m.ID })
		h.restore(m)
	case boundary.Forget:
		h.flush(m)
	case boundary.Wake:
		if a := h.replies[moveKey{m.From, m.ID}]; a != nil {
			h.wake(a.ofPods)
		}
	}
}

func (h *Handovers) send(to string, m boundary.Handover) {
	m.From = h.view.Cfg.NodeName
	h.seams.Send(to, m)
}

// isPod reports whether the address a is in a node's Pod CIDR, or belongs to a Pod on any node.
func (h *Handovers) isPod(a netip.Addr) bool {
	return h.view.NodeOfPods(a) != "" || h.view.Pooled.Has(a) || h.view.SandboxesAt.Has(a)
}
