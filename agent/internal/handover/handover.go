// Package handover keeps connections alive while their Egress IP moves, by giving the new holder their conntrack
// entries. It needs the kernel datapath.
//
//	              new holder                                 old holder
//	Copying       AskAll ──────────────────────────────────▶ lists its entries, and keeps forwarding
//	              restores them ◀─────────────────── Answer
//	Completing    adds and announces the address
//	              AskRest ─────────────────────────────────▶ lists those that are new since
//	              restores them ◀─────────────────── Answer
//	              claims the address ──────────────────────▶ removes the address
//
// If the old holder is dead or does not answer, the nodes of the Pods know the connections, but not their translated
// source ports. Linux keeps a port unless it is taken, so the new holder assumes that it was kept.
//
//	              new holder                                 every node
//	Recovering    adds and announces the address
//	              AskPods ─────────────────────────────────▶ lists the connections of its Pods
//	              restores them ◀─────────────────── Answer
//	              Wake ────────────────────────────────────▶ makes the Pods send an acknowledgement
//
// A server that does not know the port resets the connection at that acknowledgement, so the Pod does not hang.
// Every phase ends after a timeout, and the address moves in any case.
package handover

import (
	"maps"
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
)

// Phase is how far an address has come on its way to this node.
type Phase int

// The phases. The package comment shows them.
const (
	None Phase = iota
	Copying
	Completing
	Recovering
)

// Addresses is what the Egress concern knows about addresses.
type Addresses interface {
	// IsOurs reports whether this node holds an address, or is to hold it.
	IsOurs(netip.Addr) bool
	// IsUp reports whether this node forwards for an address, and has announced it.
	IsUp(netip.Addr) bool
	// HolderOf returns the node that most likely holds an address, or "".
	HolderOf(netip.Addr) string
}

// Handovers are the moves in which this node takes part.
type Handovers struct {
	env       *tables.Env
	view      *state.View
	seams     *state.HandoverSeams
	addresses Addresses
	pipeline  func() *pipeline.Node

	phases reads.Mutable[netip.Addr, Phase]
	moves  []*move
	writes []func() // the first is running
	// replies has what this node has sent, for the request that follows.
	replies       map[moveKey]*replyState
	flushRequests map[Exit]*flushRequest
}

// New returns a value that has no moves yet.
func New(env *tables.Env, addresses Addresses, pipeline func() *pipeline.Node) *Handovers {
	s := state.Of(env)
	return &Handovers{
		env: env, view: s.View, seams: s.Handover, addresses: addresses, pipeline: pipeline,
		phases: reads.NewTable[netip.Addr, Phase](s.Graph), replies: map[moveKey]*replyState{},
		flushRequests: map[Exit]*flushRequest{},
	}
}

// Possible reports whether connections can be handed over in this cluster.
func (h *Handovers) Possible() bool {
	return h.seams != nil && h.view.InKernel() && h.view.Cfg.HasTunnel() && !h.view.Members().HashOnly
}

// Phase returns the phase of an address. The caller is rendered again when it changes.
func (h *Handovers) Phase(ip netip.Addr) Phase { return h.phases.Get(ip) }

// Receive takes a message of another agent, or of this one.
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

// isPod reports whether an address is that of a Pod on any node.
func (h *Handovers) isPod(a netip.Addr) bool {
	return h.view.NodeOfPods(a) != "" || h.view.Pooled.Has(a) || h.view.SandboxesAt.Has(a)
}
