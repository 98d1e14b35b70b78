package handover

import (
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

const (
	// phaseTimeout limits each phase. Two phases are well within the time for which the old holder keeps an address.
	phaseTimeout = 5 * time.Second
	// requestRetryInterval is how often an unanswered request is repeated. The other agent may be restarting.
	requestRetryInterval = 500 * time.Millisecond
	// announceDelay is how long other machines get to process the announcement of an address. After that, no new
	// connection can be opened through the old holder.
	announceDelay = 20 * time.Millisecond
)

// move is the handover of a batch of Egress IPs from one other node to this node. It copies the conntrack entries of
// their connections.
type move struct {
	id    uint32
	ips   []netip.Addr
	from  string
	phase Phase
	// onlyMissing is set if this node's conntrack entries are newer than the other node's, and must not be overwritten.
	onlyMissing bool
	attempts    uint32
	// ended has the exits that Pods have stopped using during the handover. The value is true if the Pod is gone.
	ended map[Exit]bool
	// round is replaced at the start of each phase, so that late results of an earlier phase can be recognised.
	round *round
}

// round is the state of one phase of a handover: this node's request to one or more nodes, and their replies.
type round struct {
	requested bool
	// firstAttempt is the attempt number of the round's first request. awaited has the nodes whose reply is incomplete,
	// each with the part numbers received so far.
	firstAttempt uint32
	awaited      map[string]map[int]bool
	restoring    int
	timeout      boundary.Timer
	// byTuple has the first connection that was restored for each tuple. It is used only in the phase Recovering.
	byTuple map[natTuple]recoveredConnection
	// lastPort has the last source port that withUnusedPort has tried for each Egress IP and server.
	lastPort map[natTuple]uint16
}

// natTuple identifies a connection by its protocol, its source and its server. The source is usually the address and
// port after SNAT, as the server sees them.
type natTuple struct {
	proto      uint8
	as, server netip.AddrPort
}

// recoveredConnection is an Egress connection together with the node that reported it, which is the node of its Pod.
type recoveredConnection struct {
	boundary.EgressConnection
	node string
}

// Take starts to copy the open connections of the Egress IP ip, which has just been assigned to this node. oldHolder is
// the node that held the address before, or "" if there was none. hasAddress means that this node has already
// configured the address. The handover starts in one of three phases:
//
//   - Recovering, if oldHolder is not alive. The connections then come from the nodes of the Pods.
//   - Completing, if oldHolder is alive and hasAddress is set.
//   - Copying, in all other cases.
//
// Addresses that are taken in the same loop iteration can share their messages and conntrack listings.
func (h *Handovers) Take(ip netip.Addr, oldHolder string, hasAddress bool) {
	phase := Copying
	switch {
	case !h.view.IsAlive(oldHolder):
		phase = Recovering
	case hasAddress:
		phase = Completing
	}
	h.begin(ip, oldHolder, phase, false)
}

// TakeMissing fetches the connections of the Egress IP ip from otherNode, which also forwarded traffic for that address
// during a network partition. It adds only the connections that do not conflict with this node's conntrack entries.
func (h *Handovers) TakeMissing(ip netip.Addr, otherNode string) {
	h.begin(ip, otherNode, Completing, true)
}

func (h *Handovers) begin(ip netip.Addr, from string, phase Phase, onlyMissing bool) {
	i := slices.IndexFunc(h.moves, func(m *move) bool {
		return m.from == from && m.phase == phase && m.onlyMissing == onlyMissing && !m.round.requested
	})
	if i < 0 {
		i = len(h.moves)
		h.moves = append(h.moves, &move{
			id: h.seams.Random(), from: from, onlyMissing: onlyMissing, ended: map[Exit]bool{},
		})
		h.enter(h.moves[i], phase)
	}
	h.moves[i].ips = append(h.moves[i].ips, ip)
	h.phases.Set(ip, phase)
}

// Cancel stops the handover of ip, which is no longer assigned to this node.
func (h *Handovers) Cancel(ip netip.Addr) {
	h.phases.Delete(ip)
	for _, m := range h.moves {
		m.ips = slices.DeleteFunc(m.ips, func(other netip.Addr) bool { return other == ip })
	}
}

// enter starts the given phase of the handover m, and the timeout of that phase. The phase None ends the handover.
func (h *Handovers) enter(m *move, phase Phase) {
	if m.round != nil {
		m.round.timeout.Stop()
	}
	r := &round{
		firstAttempt: m.attempts + 1,
		awaited:      map[string]map[int]bool{},
		byTuple:      map[natTuple]recoveredConnection{},
		lastPort:     map[natTuple]uint16{},
	}
	m.phase = phase
	m.round = r
	for _, ip := range m.ips {
		h.phases.Put(ip, phase, phase != None)
	}
	h.env.Wake()
	if phase == None {
		h.moves = slices.DeleteFunc(h.moves, func(other *move) bool { return other == m })
		return
	}
	r.timeout = h.env.Clock.AfterFunc(phaseTimeout, boundary.Work, func() {
		switch {
		case m.round != r:
		case phase == Copying && r.restoring > 0 && len(r.awaited) == 0:
			// The whole answer is being written. Recovering would replace its ports with guesses.
			h.enter(m, Completing)
		default:
			h.giveUp(m)
		}
	})
}

// giveUp ends the current phase of the handover m although replies are missing. The phase Copying falls back to
// Recovering; in any other phase, the handover ends.
func (h *Handovers) giveUp(m *move) {
	h.env.Log.Info("Not all connections of Egress IPs were handed over", "addresses", m.ips, "from", m.from)
	if m.phase == Copying {
		h.enter(m, Recovering)
	} else {
		h.enter(m, None)
	}
}

// Advance sends the handover and flush requests that are due. Advance also stops waiting for the previous holder of an
// Egress IP if that node has died. The loop calls Advance at the end of each loop iteration.
func (h *Handovers) Advance() {
	h.sendFlushRequests()
	for _, m := range slices.Clone(h.moves) {
		r := m.round
		switch {
		case len(m.ips) == 0:
			h.enter(m, None)
		case m.phase != Recovering && !h.view.IsAlive(m.from):
			h.giveUp(m)
		case r.requested:
		case m.phase == Copying:
			h.sendRequest(m, boundary.AskAll, m.from)
		case slices.ContainsFunc(m.ips, func(ip netip.Addr) bool { return !h.addresses.IsUp(ip) }):
		case m.phase == Recovering:
			h.sendRequest(m, boundary.AskPods, h.view.Alive()...)
		default:
			r.requested = true
			h.env.Clock.AfterFunc(announceDelay, boundary.Work, func() {
				if m.round == r {
					h.sendRequest(m, boundary.AskRest, m.from)
				}
			})
		}
	}
}

func (h *Handovers) sendRequest(m *move, step boundary.HandoverStep, nodes ...string) {
	m.round.requested = true
	m.attempts++
	request := boundary.Handover{Step: step, ID: m.id, IPs: slices.Clone(m.ips), Attempt: m.attempts}
	for _, node := range nodes {
		if m.round.awaited[node] == nil {
			m.round.awaited[node] = map[int]bool{}
		}
		h.send(node, request)
	}
	r := m.round
	h.env.Clock.AfterFunc(requestRetryInterval, boundary.Background, func() {
		if m.round == r && len(r.awaited) > 0 {
			h.sendRequest(m, step, slices.Sorted(maps.Keys(r.awaited))...)
		}
	})
}

// restore writes the connections in another node's handover reply to conntrack. When all replies of the current phase
// have been written, the handover enters its next phase or ends. restore ignores duplicate, outdated and unrequested
// replies.
func (h *Handovers) restore(answer boundary.Handover) {
	i := slices.IndexFunc(h.moves, func(m *move) bool {
		parts := m.round.awaited[answer.From]
		isAwaited := parts != nil && !parts[answer.Part]
		isCurrent := answer.Attempt >= m.round.firstAttempt
		return m.id == answer.ID && isAwaited && isCurrent
	})
	if i < 0 {
		return
	}
	m := h.moves[i]
	r := h.moves[i].round
	r.awaited[answer.From][answer.Part] = true
	if len(r.awaited[answer.From]) >= answer.Parts {
		delete(r.awaited, answer.From)
	}
	list := h.filterValid(m, answer.Connections)
	var wake []string
	if m.phase == Recovering && len(list) > 0 {
		list, wake = r.resolvePortConflicts(list, answer.From)
	}
	r.restoring++
	write := h.write
	if m.onlyMissing {
		write = func(list []boundary.EgressConnection, done func(error)) { h.writeMissing(m.ips, list, done) }
	}
	write(list, func(err error) {
		if err != nil {
			h.env.Log.Error(err, "Failed to restore Egress IP connections", "addresses", m.ips)
		}
		for _, node := range wake {
			h.send(node, boundary.Handover{Step: boundary.Wake, ID: m.id})
		}
		r.restoring--
		switch {
		case m.round != r || r.restoring > 0 || len(r.awaited) > 0:
		case m.phase == Copying:
			h.enter(m, Completing)
		default:
			h.enter(m, None)
		}
	})
}

// writeMissing writes the given connections to conntrack, and then calls done. It skips each connection that conflicts
// with an entry which this node already has for one of the Egress IPs in ips. If conntrack cannot be listed, it writes
// nothing.
func (h *Handovers) writeMissing(ips []netip.Addr, list []boundary.EgressConnection, done func(error)) {
	if len(list) == 0 {
		done(nil)
		return
	}
	h.listConntrack(ips, func(all []datapath.OpenConnection, ok bool) {
		taken := map[natTuple]bool{}
		for _, c := range translatedTo(ips, all) {
			taken[natTuple{c.Proto, c.As, c.Server}] = true
			taken[natTuple{c.Proto, c.Pod, c.Server}] = true
		}
		h.write(slices.DeleteFunc(list, func(c boundary.EgressConnection) bool {
			return !ok || taken[natTuple{c.Proto, c.As, c.Server}] || taken[natTuple{c.Proto, c.Pod, c.Server}]
		}), done)
	})
}

// write queues the given connections to be written to conntrack, and calls done after the write. One write runs at a
// time, because a later write may correct an earlier one. An empty list is queued too, so that no phase of a handover
// ends before the writes of the previous phase.
func (h *Handovers) write(list []boundary.EgressConnection, done func(error)) {
	next := func(err error) {
		h.writes = slices.Delete(h.writes, 0, 1)
		if len(h.writes) > 0 {
			h.writes[0]()
		}
		done(err)
	}
	h.writes = append(h.writes, func() {
		if len(list) == 0 {
			next(nil)
		} else {
			h.seams.RestoreConnections(h.entriesOf(list), next)
		}
	})
	if len(h.writes) == 1 {
		h.writes[0]()
	}
}

// filterValid returns the given connections that are safe to write to conntrack: TCP and UDP connections from a Pod to
// an external server, which are SNATed to one of the Egress IPs in m.ips. Any other entry could let packets bypass a
// policy. It also leaves out the connections that have ended during the handover (see exclude).
func (h *Handovers) filterValid(m *move, list []boundary.EgressConnection) []boundary.EgressConnection {
	isPod := memoize(h.isPod)
	isOutside := memoize(func(a netip.Addr) bool { return !h.isPod(a) && !h.view.Addresses.Has(a) })
	return slices.DeleteFunc(list, func(c boundary.EgressConnection) bool {
		pod := c.Pod.Addr()
		server := c.Server.Addr()
		as := c.As.Addr()
		isTCPOrUDP := c.Proto == openflow.ProtoTCP || c.Proto == openflow.ProtoUDP
		sameFamily := pod.BitLen() == as.BitLen() && server.BitLen() == as.BitLen()
		valid := isTCPOrUDP && slices.Contains(m.ips, as) && sameFamily && isPod(pod) && isOutside(server)
		podIsGone, hasEnded := m.ended[Exit{pod, as}]
		return !valid || podIsGone || (hasEnded && c.Proto != openflow.ProtoTCP)
	})
}

// memoize returns a version of the predicate that caches its result for each address. The cache pays off because many
// connections share their addresses.
func memoize(predicate func(netip.Addr) bool) func(netip.Addr) bool {
	results := map[netip.Addr]bool{}
	return func(a netip.Addr) bool {
		result, known := results[a]
		if !known {
			result = predicate(a)
			results[a] = result
		}
		return result
	}
}

func (h *Handovers) entriesOf(list []boundary.EgressConnection) []datapath.OpenConnection {
	entries := make([]datapath.OpenConnection, 0, 2*len(list))
	for _, c := range list {
		ofHost, ofSwitch := pipeline.HolderEntries(c, h.env.Marks.Lookup(c.As.Addr()))
		entries = append(entries, ofHost)
		if pod := c.Pod.Addr(); !h.view.Cfg.IsPodAddress(pod) && !h.view.SandboxesAt.Has(pod) {
			entries = append(entries, ofSwitch)
		}
	}
	return entries
}

// resolvePortConflicts gives each recovered Egress connection a unique SNAT source port. The given node has reported
// the connections in the list for its Pods, after the holder of their Egress IP has failed. The results are the
// connections to write to conntrack, and the nodes that need a Wake message.
//
// Two connections conflict if their Pods use the same source port towards the same server. The failed node's SNAT
// preserved the port of only one of them, and no node knows which. A wrong guess would make a Pod hang, because the
// server ignores its packets. So all conflicting TCP connections get ports that the server does not know, which makes
// the server reset them. Of conflicting UDP connections, only the first is kept.
func (r *round) resolvePortConflicts(list []boundary.EgressConnection, node string) (out []boundary.EgressConnection,
	wake []string) {
	wake = []string{node}
	for _, c := range list {
		key := natTuple{c.Proto, c.As, c.Server}
		first, clashes := r.byTuple[key]
		switch {
		case !clashes:
			r.byTuple[key] = recoveredConnection{c, node}
			out = append(out, c)
		case c.Proto == openflow.ProtoTCP:
			out = append(out, r.withUnusedPort(c))
			if first.node != "" {
				out = append(out, r.withUnusedPort(first.EgressConnection))
				wake = append(wake, first.node)
				r.byTuple[key] = recoveredConnection{}
			}
		}
	}
	slices.Sort(wake)
	return out, slices.Compact(wake)
}

// withUnusedPort returns the connection c with a new SNAT source port: the lowest port that no other recovered
// connection from the same Egress IP to the same server has. The aim is that the server does not know the port, and
// resets the connection. Low ports are best, because the node that held the Egress IP before may have used any port
// from 1024 on.
func (r *round) withUnusedPort(c boundary.EgressConnection) boundary.EgressConnection {
	server := natTuple{c.Proto, netip.AddrPortFrom(c.As.Addr(), 0), c.Server}
	for r.lastPort[server] < math.MaxUint16 {
		r.lastPort[server]++
		as := netip.AddrPortFrom(c.As.Addr(), r.lastPort[server])
		if _, taken := r.byTuple[natTuple{c.Proto, as, c.Server}]; !taken {
			c.As = as
			r.byTuple[natTuple{c.Proto, as, c.Server}] = recoveredConnection{}
			break
		}
	}
	return c
}
