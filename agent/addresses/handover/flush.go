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

// An Exit is a Pod's address together with the Egress IP (As) that its traffic is translated to.
type Exit struct{ Pod, As netip.Addr }

// flushRequest is a request to the node that holds an Egress IP to delete the conntrack entries of one Pod. The request
// is kept until that node acknowledges it, CancelFlush is called, or sendFlushRequests gives up.
type flushRequest struct {
	id      uint32 // ID of the last message sent; 0 if the request should be sent now
	withTCP bool
	tries   int
}

// flushRetryInterval and maxFlushTries control the retries of a request to delete conntrack entries (see RequestFlush).
// The retries last five minutes, because a node can keep its Egress IPs while its agent is down.
const (
	flushRetryInterval = 2 * time.Second
	maxFlushTries      = 150
)

// RequestFlush asks the node that holds the Egress IP x.As to delete the conntrack entries of the Pod address x.Pod.
// TCP entries are deleted only if podIsGone is set, so the TCP connections of a running Pod keep their source address.
// RequestFlush does nothing if this node has no tunnel, or if the agent was not given the functions that a handover
// needs (state.HandoverSeams).
func (h *Handovers) RequestFlush(x Exit, podIsGone bool) {
	if h.seams != nil && h.view.Cfg.HasTunnel() {
		h.flushRequests[x] = &flushRequest{withTCP: podIsGone}
		h.env.Wake()
	}
}

// CancelFlush cancels the pending RequestFlush for x, and reports whether there was one. It is called when a Pod with
// the address x.Pod uses the Egress IP x.As again.
func (h *Handovers) CancelFlush(x Exit) bool {
	_, wasPending := h.flushRequests[x]
	delete(h.flushRequests, x)
	return wasPending
}

// FlushedHere tells the handovers that this node, which has the Egress IP x.As, flushes the entries of x itself. If the
// address is moving to or from this node, the other node's copy of the entries must not survive.
func (h *Handovers) FlushedHere(x Exit, podIsGone bool) {
	if h.isMoving(x.As) {
		h.exclude(x, podIsGone)
		h.RequestFlush(x, podIsGone)
	}
}

// exclude keeps the handovers in progress from restoring the connections that a flush of x deletes. The old holder of
// the Egress IP x.As still has these connections. TCP connections are excluded only if podIsGone is set.
func (h *Handovers) exclude(x Exit, podIsGone bool) {
	for _, m := range h.moves {
		if slices.Contains(m.ips, x.As) {
			m.ended[x] = m.ended[x] || podIsGone
		}
	}
}

// isMoving reports whether the connections of the Egress IP ip are being copied to this node, or from it.
func (h *Handovers) isMoving(ip netip.Addr) bool {
	now := h.env.Clock.Now()
	for _, reply := range h.replies {
		isRecent := now.Sub(reply.askedAt) < 2*phaseTimeout
		if isRecent && slices.Contains(reply.heldIPs, ip) {
			return true
		}
	}
	return h.phases.Peek(ip) != None
}

// sendFlushRequests sends the due requests to delete conntrack entries (see RequestFlush), and schedules their retry.
// It sends one message to each node that holds one of the Egress IPs.
func (h *Handovers) sendFlushRequests() {
	var due []Exit
	for x, f := range h.flushRequests {
		if f.id == 0 {
			due = append(due, x)
		}
	}
	if len(due) == 0 {
		return
	}
	slices.SortFunc(due, func(a, b Exit) int { return cmp.Or(a.Pod.Compare(b.Pod), a.As.Compare(b.As)) })
	messages := map[string]*boundary.Handover{}
	var sent []*flushRequest
	for _, x := range due {
		f, holder := h.flushRequests[x], h.addresses.HolderOf(x.As)
		f.tries++
		if holder == "" || f.tries > maxFlushTries { // A node that releases an address flushes its entries anyway.
			delete(h.flushRequests, x)
			continue
		}
		if messages[holder] == nil {
			messages[holder] = &boundary.Handover{Step: boundary.Forget, ID: h.seams.Random() | 1}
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
	h.env.Clock.AfterFunc(flushRetryInterval, boundary.Background, func() {
		for _, f := range sent {
			f.id = 0
		}
		if len(h.flushRequests) > 0 {
			h.env.Wake()
		}
	})
}

// flush handles a Forget message, in which another node requests that the Egress conntrack entries of some of its Pods
// be deleted. It deletes the entries and acknowledges the message. It ignores Pod addresses that are known to belong to
// a node other than the sender.
//
// While an address is moving, this node sends no acknowledgement, because a copy of the entries may be on its way. The
// sender then repeats its request, which reaches the new holder after the move. The same applies until this node has
// the address, because a Pod's packet may still wait for the address to be resolved.
func (h *Handovers) flush(m boundary.Handover) {
	var tuples []datapath.Tuple
	var egressIPs []netip.Addr
	hadAll := true // this node had all egressIPs before the flush
	for _, c := range m.Connections {
		pod := c.Pod.Addr()
		as := c.As.Addr()
		node := cmp.Or(h.view.NodeOfPods(pod), h.view.NodeOfPooled(pod), m.From)
		if node != m.From || !pod.IsValid() || pod.BitLen() != as.BitLen() {
			continue
		}
		podIsGone := c.Proto == openflow.ProtoTCP
		egressIPs = append(egressIPs, as)
		hadAll = hadAll && h.addresses.IsLocal(as)
		h.exclude(Exit{pod, as}, podIsGone)
		endedTuples := (&conntrack.EgressIP{IP: as, EndsTCP: podIsGone}).Ended()
		for _, t := range endedTuples {
			t.Source = pod
			tuples = append(tuples, t)
		}
	}
	done := func(err error) {
		if err != nil {
			h.env.Log.Error(err, "Failed to flush the connections of Pods that no longer use an Egress IP",
				"node", m.From)
			return
		}
		if hadAll && !slices.ContainsFunc(egressIPs, h.isMoving) {
			h.send(m.From, boundary.Handover{Step: boundary.Answer, ID: m.ID})
		}
	}
	if len(tuples) == 0 {
		done(nil)
		return
	}
	h.env.Host.FlushConntrack(tuples, done)
}
