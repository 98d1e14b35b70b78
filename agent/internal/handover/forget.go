package handover

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/openflow"
)

// An Exit is the address of a Pod, and an Egress IP that the Pod leaves with.
type Exit struct{ Pod, As netip.Addr }

// forgetting is a request to the holder of an Egress IP that has not been answered.
type forgetting struct {
	id      uint32 // of the last message; 0 if the next one is due
	withTCP bool
	tries   int
}

// A request is repeated for as long as the holder's agent may be away and still count.
const (
	forgetAgain = 2 * time.Second
	forgetTries = 150
)

// Forget has the holder of an Egress IP flush the connections of a Pod. TCP connections keep their address unless the
// Pod is gone.
func (h *Handovers) Forget(x Exit, podIsGone bool) {
	if h.seams != nil && h.view.Cfg.HasTunnel() {
		h.forgettings[x] = &forgetting{withTCP: podIsGone}
		h.env.Wake()
	}
}

// Keep withdraws Forget, because a Pod uses the exit again.
func (h *Handovers) Keep(x Exit) { delete(h.forgettings, x) }

// sendForgettings sends the requests that are due, in one message for each holder.
func (h *Handovers) sendForgettings() {
	var due []Exit
	for x, f := range h.forgettings {
		if f.id == 0 {
			due = append(due, x)
		}
	}
	if len(due) == 0 {
		return
	}
	slices.SortFunc(due, func(a, b Exit) int { return cmp.Or(a.Pod.Compare(b.Pod), a.As.Compare(b.As)) })
	messages := map[string]*boundary.Handover{}
	var sent []*forgetting
	for _, x := range due {
		f, holder := h.forgettings[x], h.addresses.HolderOf(x.As)
		f.tries++
		if holder == "" || f.tries > forgetTries { // a node that gives an address up flushes by itself
			delete(h.forgettings, x)
			continue
		}
		if messages[holder] == nil {
			messages[holder] = &boundary.Handover{Step: boundary.Forget, ID: h.seams.Random() | 1}
		}
		if h.view.Members().WithoutClaims { // an earlier agent never answers
			delete(h.forgettings, x)
		}
		m := messages[holder]
		c := boundary.EgressConnection{Pod: netip.AddrPortFrom(x.Pod, 0), As: netip.AddrPortFrom(x.As, 0)}
		if f.withTCP {
			c.Proto = openflow.ProtoTCP
		}
		m.Connections = append(m.Connections, c)
		f.id = m.ID
		sent = append(sent, f)
	}
	for _, holder := range slices.Sorted(maps.Keys(messages)) {
		h.send(holder, *messages[holder])
	}
	h.env.Clock.AfterFunc(forgetAgain, boundary.Background, func() {
		for _, f := range sent {
			f.id = 0
		}
		if len(h.forgettings) > 0 {
			h.env.Wake()
		}
	})
}

// flush handles Forget. A node can have only the connections of its own Pods flushed.
func (h *Handovers) flush(m boundary.Handover) {
	var tuples []datapath.Tuple
	for _, c := range m.Connections {
		pod := c.Pod.Addr()
		as := c.As.Addr()
		node := cmp.Or(h.view.NodeOfPods(pod), h.view.NodeOfPooled(pod), m.From)
		if node != m.From || !pod.IsValid() || pod.BitLen() != as.BitLen() {
			continue
		}
		some := (&conntrack.EgressIP{IP: as, EndsTCP: c.Proto == openflow.ProtoTCP}).Ended()
		for _, t := range some {
			t.Source = pod
			tuples = append(tuples, t)
		}
	}
	done := func(err error) {
		if err != nil {
			h.env.Log.Error(err, "The connections of Pods that have left an Egress IP were not flushed", "node", m.From)
			return
		}
		h.send(m.From, boundary.Handover{Step: boundary.Answer, ID: m.ID})
	}
	if len(tuples) == 0 {
		done(nil)
		return
	}
	h.env.Host.FlushConntrack(tuples, done)
}
