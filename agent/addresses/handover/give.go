package handover

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/openflow"
)

// moveKey identifies one handover of Egress IPs. It has the name of the node that takes over the addresses, and the ID
// that the same node chose for the handover.
type moveKey struct {
	node string
	id   uint32
}

// replyState records the connections that this node has sent to another node during one handover of Egress IPs to that
// node.
type replyState struct {
	step boundary.HandoverStep // the step of the last request
	// reading is set while conntrack is being listed for the last request. sent is the reply, once it has been sent.
	reading  bool
	sent     *sentReply
	asHolder []boundary.EgressConnection
	ofPods   []datapath.OpenConnection
	// heldIPs are the Egress IPs whose connections the other node has requested from this node, their holder. askedAt
	// is the time of that request.
	heldIPs []netip.Addr
	askedAt time.Time
}

// sentReply is a reply that is kept for retransmission. A lost reply must be sent again unchanged, because the reply to
// the next request has only the changes since then.
type sentReply struct {
	list []boundary.EgressConnection
	// resendAt is the earliest time for a retransmission. A request that arrives earlier was probably sent before the
	// reply reached the other node.
	resendAt time.Time
}

// partSize is the number of connections at which a reply is split into several messages, because the receiver must get
// each message within 2 s.
const partSize = 8192

// replyRetention is how long this node remembers its replies for one handover of Egress IPs. By then the handover has
// certainly ended, and the old holder of the addresses has removed them.
const replyRetention = 30 * time.Second

// prepareReply decides whether the handover request m needs a new reply. If so, it returns the state of that handover,
// and the caller must list conntrack and reply. It returns nil if the request is outdated, is being processed, or has
// been answered. For an answered request, it resends the earlier reply unless that reply was sent very recently.
func (h *Handovers) prepareReply(m boundary.Handover) *replyState {
	key := moveKey{m.From, m.ID}
	a := h.replies[key]
	if a == nil {
		a = &replyState{}
		h.replies[key] = a
		h.env.Clock.AfterFunc(replyRetention, boundary.Background, func() {
			delete(h.replies, key)
			h.expire(a.asHolder)
		})
	}
	switch {
	case m.Step < a.step, m.Step == a.step && a.reading:
		return nil
	case m.Step == a.step && a.sent != nil:
		if !h.env.Clock.Now().Before(a.sent.resendAt) {
			h.reply(a, m, a.sent.list)
		}
		return nil
	}
	a.step = m.Step
	a.reading = true
	a.sent = nil
	return a
}

// expire makes this node's conntrack entries for handed-over TCP connections expire in one second. It does so for each
// of sentConnections whose Egress IP has left this node. This node does not see these connections close. Without
// expire, it would keep their entries for days, and hand them over again if the address returned.
func (h *Handovers) expire(sentConnections []boundary.EgressConnection) {
	var list []boundary.EgressConnection
	for _, c := range sentConnections {
		if ip := c.As.Addr(); c.Proto == openflow.ProtoTCP && !h.addresses.IsOurs(ip) && !h.view.Addresses.Has(ip) {
			list = append(list, aboutToExpire(c))
		}
	}
	h.write(list, func(error) {}) // after an error they expire later
}

func aboutToExpire(c boundary.EgressConnection) boundary.EgressConnection {
	c.Closing = true
	c.Seconds = 1
	return c
}

// connectionOf converts the conntrack entry e to its form in a handover message. podSrc is the connection's source
// before SNAT, and snatSrc is the source after SNAT.
//
// An established TCP entry with at most five minutes left gets a timeout of one day, which is kube-proxy's setting. The
// kernel shortens the timeout while data is unacknowledged, and the node that takes over the connection may see no
// further packet that resets the timeout.
func connectionOf(e datapath.OpenConnection, podSrc, snatSrc netip.AddrPort) boundary.EgressConnection {
	const day, unacknowledged = 86400, 300
	if e.Proto == openflow.ProtoTCP && e.Replied && !e.Closing && e.Seconds <= unacknowledged {
		e.Seconds = day
	}
	return boundary.EgressConnection{Proto: e.Proto, Pod: podSrc, Server: e.ReplySrc, As: snatSrc, Replied: e.Replied,
		Closing: e.Closing, Seconds: e.Seconds}
}

// listConntrack lists the node's conntrack entries, and passes them to the callback together with a flag that is true
// on success. It logs any error. The first parameter is an optional filter: if it has any addresses, the listing may
// omit the entries that are not SNATed to one of them.
func (h *Handovers) listConntrack(as []netip.Addr, then func([]datapath.OpenConnection, bool)) {
	done := func(all []datapath.OpenConnection, err error) {
		if err != nil {
			h.env.Log.Error(err, "Failed to read Egress IP connections for handover")
		}
		then(all, err == nil)
	}
	h.seams.OpenConnections(as, done)
}

func (h *Handovers) reply(a *replyState, to boundary.Handover, list []boundary.EgressConnection) {
	if len(list) > boundary.MaxHandoverConnections {
		h.env.Log.Info("Too many Egress IP connections; handing over only up to the limit", "addresses", to.IPs,
			"connections", len(list), "limit", boundary.MaxHandoverConnections)
		list = list[:boundary.MaxHandoverConnections]
	}
	parts := slices.Collect(slices.Chunk(list, partSize))
	resendDelay := requestRetryInterval/2 + time.Duration(len(list)/partSize)*requestRetryInterval/4
	a.sent = &sentReply{list, h.env.Clock.Now().Add(resendDelay)}
	if len(parts) == 0 {
		parts = [][]boundary.EgressConnection{list}
	}
	for i, part := range parts {
		h.send(to.From, boundary.Handover{Step: boundary.Answer, ID: to.ID, Connections: slices.Clone(part),
			Attempt: to.Attempt, Part: i, Parts: len(parts)})
	}
}

// replyAsHolder replies to the request m (AskAll or AskRest) of a node that is taking over the Egress IPs m.IPs from
// this node. The first reply has the Egress connections that the host SNATs to these addresses, up to
// boundary.MaxHandoverConnections. A later reply in the same handover has only the changes.
func (h *Handovers) replyAsHolder(m boundary.Handover) {
	a := h.prepareReply(m)
	if a == nil {
		return
	}
	a.heldIPs = m.IPs
	a.askedAt = h.env.Clock.Now()
	h.listConntrack(m.IPs, func(all []datapath.OpenConnection, ok bool) {
		if a.step != m.Step {
			return
		}
		a.reading = false
		if !ok {
			return
		}
		list := translatedTo(m.IPs, all)
		h.reply(a, m, connectionDelta(a.asHolder, list))
		a.asHolder = list
	})
}

// translatedTo returns the Egress connections among the given conntrack entries that the host SNATs to one of the
// addresses in ips.
func translatedTo(ips []netip.Addr, all []datapath.OpenConnection) []boundary.EgressConnection {
	list := make([]boundary.EgressConnection, 0, len(all))
	for _, e := range all {
		if e.Zone == 0 && e.Mark&pipeline.MarkMask != 0 && e.OrigDst == e.ReplySrc &&
			slices.Contains(ips, e.ReplyDst.Addr()) {
			list = append(list, connectionOf(e, e.OrigSrc, e.ReplyDst))
		}
	}
	return list
}

// connectionDelta compares two listings of Egress connections, and returns the conntrack updates that lead from oldList
// to newList. First come the TCP connections that have ended, marked to expire. Then come the connections that are new,
// have changed state, or whose remaining timeout has more than doubled. No two updates share a tuple, so they can be
// written in any order.
func connectionDelta(oldList, newList []boundary.EgressConnection) []boundary.EgressConnection {
	if len(oldList) == 0 {
		return newList
	}
	at := make(map[[37]byte]int, len(oldList))
	stays := make([]bool, len(oldList))
	for i := range oldList {
		at[packedTuple(&oldList[i])] = i
	}
	var gone, changed []boundary.EgressConnection
	for _, c := range newList {
		if i, known := at[packedTuple(&c)]; known {
			stays[i] = true
			b := oldList[i]
			if b.Pod == c.Pod && b.Replied == c.Replied && b.Closing == c.Closing && b.Seconds >= c.Seconds/2 {
				continue
			}
		}
		changed = append(changed, c)
	}
	replaced := make(map[natTuple]bool, len(changed))
	for _, c := range changed {
		replaced[natTuple{c.Proto, c.Pod, c.Server}] = true
	}
	for i, c := range oldList {
		if !stays[i] && c.Proto == openflow.ProtoTCP && !replaced[natTuple{c.Proto, c.Pod, c.Server}] {
			gone = append(gone, aboutToExpire(c))
		}
	}
	return append(gone, changed...)
}

// packedTuple packs the protocol, the SNAT source and the server of the connection c into an array. As the key of a
// large map, the array is several times faster than natTuple, which contains pointers.
func packedTuple(c *boundary.EgressConnection) (b [37]byte) {
	*(*[16]byte)(b[:]), *(*[16]byte)(b[16:]) = c.As.Addr().As16(), c.Server.Addr().As16()
	binary.BigEndian.PutUint32(b[32:], uint32(c.As.Port())<<16|uint32(c.Server.Port()))
	b[36] = c.Proto
	return b
}

// replyForPods replies to the AskPods request m with the connections of this node's Pods that use the Egress IPs m.IPs.
// If the agent does not know the Egresses of all its Pods yet, it sends nothing, and the requesting node retries.
func (h *Handovers) replyForPods(m boundary.Handover) {
	unknown := func(pod netip.Addr) bool { return h.env.Store.Wanted(datapath.SourceKey(pod)) == nil }
	if !h.view.Synced(state.Restored) ||
		slices.ContainsFunc(reads.Keys(h.view.SandboxesAt.Keyed, netip.Addr.Compare), unknown) {
		return
	}
	a := h.prepareReply(m)
	if a == nil {
		return
	}
	h.listPodConnections(m.IPs, func(entries []datapath.OpenConnection, list []boundary.EgressConnection, ok bool) {
		a.reading = false
		if ok {
			a.ofPods = entries
			h.reply(a, m, list)
		}
	})
}

// listPodConnections finds the connections of this node's Pods that use one of the Egress IPs in ips, according to the
// Egresses that apply at the time of the call. It omits connections that have had no reply. The callback receives three
// arguments:
//
//   - the switch's conntrack entries for the connections,
//   - the same connections for a handover message, assuming that SNAT has preserved the source ports, and
//   - a flag that is true on success.
func (h *Handovers) listPodConnections(ips []netip.Addr,
	then func([]datapath.OpenConnection, []boundary.EgressConnection, bool)) {
	moves := func(r conntrack.Route) bool { return slices.Contains(ips, r.As) }
	sources := map[netip.Addr]*conntrack.Source{}
	for _, pod := range reads.Keys(h.view.SandboxesAt.Keyed, netip.Addr.Compare) {
		s, ok := h.env.Store.Wanted(datapath.SourceKey(pod)).(*conntrack.Source)
		if ok && (slices.Contains(ips, s.As) || slices.ContainsFunc(s.Routes, moves)) {
			sources[pod] = s
		}
	}
	if len(sources) == 0 {
		then(nil, nil, true)
		return
	}
	h.listConntrack(nil, func(all []datapath.OpenConnection, ok bool) {
		// A connection that is older than its Pod's Egress may still leave with the node's address.
		older := map[natTuple]bool{}
		for _, e := range all {
			if e.Zone == 0 && e.ReplyDst != e.OrigSrc && !slices.Contains(ips, e.ReplyDst.Addr()) {
				older[natTuple{e.Proto, e.OrigSrc, e.OrigDst}] = true
			}
		}
		var entries []datapath.OpenConnection
		var list []boundary.EgressConnection
		for _, e := range all {
			s := sources[e.OrigSrc.Addr()]
			pod := e.ReplyDst
			server := e.ReplySrc
			predatesEgress := older[natTuple{e.Proto, pod, server}]
			if s == nil || !e.Replied || !pipeline.IsFromPod(e.ConntrackEntry) || predatesEgress {
				continue
			}
			if as := s.Towards(server.Addr()); slices.Contains(ips, as) && !h.isPod(server.Addr()) {
				entries = append(entries, e)
				list = append(list, connectionOf(e, pod, netip.AddrPortFrom(as, pod.Port())))
			}
		}
		then(entries, list, ok)
	})
}
