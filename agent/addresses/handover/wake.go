package handover

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

const (
	// wakeRetryDelay is slightly longer than the interval in which Linux replies to at most one out-of-window segment
	// (net.ipv4.tcp_invalid_ratelimit).
	wakeRetryDelay = 550 * time.Millisecond
	// wakeBatch segments are sent every wakeGap, so that they do not fill the queues of the switch.
	wakeBatch, wakeGap = 200, 10 * time.Millisecond
)

// Abandon gets the servers to reset the TCP connections of local Pods that use the Egress IPs in ips, so that the Pods
// do not hang. It makes each Pod send an ACK, which leaves the cluster with another source address than before.
//
// Abandon is called when the Pods are about to stop using these Egress IPs, because no node holds the addresses or a
// nearer node holds another Egress IP for the Pods.
func (h *Handovers) Abandon(ips []netip.Addr) {
	h.listPodConnections(ips, func(entries []datapath.OpenConnection, _ []boundary.EgressConnection, _ bool) {
		h.wake(entries)
	})
}

// wake makes local Pods send an ACK on the TCP connections of the given conntrack entries, by sending the Pods an
// out-of-window segment. It does so twice, in case a packet is lost or the first sequence number happens to be in the
// window.
func (h *Handovers) wake(entries []datapath.OpenConnection) {
	if len(entries) > 0 {
		h.sendStrayAcks(entries, 0)
		h.env.Clock.AfterFunc(wakeRetryDelay, boundary.Work, func() { h.sendStrayAcks(entries, 1<<31) })
	}
}

func (h *Handovers) sendStrayAcks(entries []datapath.OpenConnection, seq uint32) {
	batch, p := min(len(entries), wakeBatch), h.pipeline()
	for _, e := range entries[:batch] {
		sandboxes := h.view.SandboxesAt.Get(e.OrigSrc.Addr())
		if e.Proto != openflow.ProtoTCP || len(sandboxes) == 0 {
			continue
		}
		mac, err := openflow.ParseMAC(sandboxes[0].MAC)
		if port, ok := h.view.OFPorts.Lookup(sandboxes[0].HostIf); ok && err == nil {
			h.seams.PacketOut(p.GW, []openflow.Action{openflow.Output(port)},
				p.StrayAck(mac, e.OrigSrc, e.OrigDst, seq))
		}
	}
	if rest := entries[batch:]; len(rest) > 0 {
		h.env.Clock.AfterFunc(wakeGap, boundary.Work, func() { h.sendStrayAcks(rest, seq) })
	}
}
