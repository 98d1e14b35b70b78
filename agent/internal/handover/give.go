package handover

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/openflow"
)

// request names the move of another node.
type request struct {
	node string
	id   uint32
}

// answer is what this node has sent for a move.
type answer struct {
	asHolder map[boundary.EgressConnection]bool
	ofPods   []datapath.OpenConnection
}

// forgetAfter is when a move has certainly ended, and its old holder has removed the addresses.
const forgetAfter = 30 * time.Second

func (h *Handovers) answerTo(m boundary.Handover) *answer {
	key := request{m.From, m.ID}
	if h.answers[key] == nil {
		h.answers[key] = &answer{asHolder: map[boundary.EgressConnection]bool{}}
		h.env.Clock.AfterFunc(forgetAfter, boundary.Background, func() {
			if len(h.answers[key].asHolder) > 0 {
				h.flush(m.IPs)
			}
			delete(h.answers, key)
		})
	}
	return h.answers[key]
}

// flush deletes the TCP entries of addresses that have left. This node does not see those connections end, so it would
// keep them for days, and hand them over again after a return of the address.
func (h *Handovers) flush(ips []netip.Addr) {
	var tuples []datapath.Tuple
	for _, ip := range ips {
		if !h.addresses.IsOurs(ip) && !h.view.Addresses.Has(ip) {
			tuples = append(tuples, datapath.Tuple{Proto: openflow.ProtoTCP, As: ip})
		}
	}
	if len(tuples) > 0 {
		h.env.Host.FlushConntrack(tuples, func(error) {}) // after an error they expire
	}
}

// read lists conntrack. After an error this node does not answer, and the other one goes on after its timeout.
func (h *Handovers) read(then func([]datapath.OpenConnection)) {
	h.seams.OpenConnections(func(all []datapath.OpenConnection, err error) {
		if err != nil {
			h.env.Log.Error(err, "The connections of Egress IPs could not be read")
			return
		}
		then(all)
	})
}

func (h *Handovers) reply(to boundary.Handover, list []boundary.EgressConnection) {
	if len(list) > boundary.MaxHandoverConnections {
		h.env.Log.Info("Only some connections of Egress IPs are handed over", "addresses", to.IPs,
			"connections", len(list), "limit", boundary.MaxHandoverConnections)
		list = list[:boundary.MaxHandoverConnections]
	}
	h.send(to.From, boundary.Handover{Step: boundary.Answer, ID: to.ID, Connections: list})
}

// answerAsHolder sends the connections that the host translates to some addresses, unless they were sent before.
func (h *Handovers) answerAsHolder(m boundary.Handover) {
	sent := h.answerTo(m).asHolder
	h.read(func(all []datapath.OpenConnection) {
		var list []boundary.EgressConnection
		for _, e := range all {
			if e.Zone != 0 || e.Mark&pipeline.MarkMask == 0 || e.OrigDst != e.ReplySrc ||
				!slices.Contains(m.IPs, e.ReplyDst.Addr()) {
				continue
			}
			c := boundary.EgressConnection{Proto: e.Proto, Replied: e.Replied, Pod: e.OrigSrc, Server: e.OrigDst,
				As: e.ReplyDst}
			if !sent[c] {
				sent[c], list = true, append(list, c)
			}
		}
		h.reply(m, list)
	})
}

// answerForPods sends the connections of this node's Pods that leave with some addresses.
func (h *Handovers) answerForPods(m boundary.Handover) {
	a := h.answerTo(m)
	h.readOfPods(m.IPs, func(entries []datapath.OpenConnection, list []boundary.EgressConnection) {
		a.ofPods = entries
		h.reply(m, list)
	})
}

// readOfPods lists the connections of this node's Pods that leave with some addresses, as the switch tracks them and as
// a holder would. It judges by the Egresses that the Pods have at the time of the call.
func (h *Handovers) readOfPods(ips []netip.Addr, then func([]datapath.OpenConnection, []boundary.EgressConnection)) {
	moves := func(r conntrack.Route) bool { return slices.Contains(ips, r.As) }
	sources := map[netip.Addr]*conntrack.Source{}
	for _, pod := range h.view.SandboxesAt.Keys(netip.Addr.Compare) {
		s, ok := h.env.Store.Wanted(datapath.SourceKey(pod)).(*conntrack.Source)
		if ok && (slices.Contains(ips, s.As) || slices.ContainsFunc(s.Routes, moves)) {
			sources[pod] = s
		}
	}
	if len(sources) == 0 {
		then(nil, nil)
		return
	}
	h.read(func(all []datapath.OpenConnection) {
		// A connection that is older than its Pod's Egress may still leave with the node's address.
		older := map[wire]bool{}
		for _, e := range all {
			if e.Zone == 0 && e.ReplyDst != e.OrigSrc && !slices.Contains(ips, e.ReplyDst.Addr()) {
				older[wire{e.Proto, e.OrigSrc, e.OrigDst}] = true
			}
		}
		var entries []datapath.OpenConnection
		var list []boundary.EgressConnection
		for _, e := range all {
			s, pod, server := sources[e.OrigSrc.Addr()], e.ReplyDst, e.ReplySrc
			if s == nil || !e.Replied || !pipeline.IsFromPod(e.ConntrackEntry) || older[wire{e.Proto, pod, server}] {
				continue
			}
			if as := s.Towards(server.Addr()); slices.Contains(ips, as) && !h.isPod(server.Addr()) {
				entries = append(entries, e)
				list = append(list, boundary.EgressConnection{Proto: e.Proto, Replied: true, Pod: pod, Server: server,
					As: netip.AddrPortFrom(as, pod.Port())})
			}
		}
		then(entries, list)
	})
}
