package addresses

import (
	"net/netip"
	"slices"

	"towtank/agent/addresses/handover"
	"towtank/agent/announce"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/reads"
)

// The methods in this file implement egress.Addresses, which documents them.

func (e *Addresses) SourcesOf(egress string) []netip.Addr { return e.view.nearestIPs.Get(egress) }

func (e *Addresses) EgressIPs() []netip.Addr {
	all := reads.Keys(e.view.users.Keyed, netip.Addr.Compare)
	return slices.DeleteFunc(all, func(ip netip.Addr) bool { return !e.view.isUsedByEgress(ip) })
}

func (e *Addresses) IsLocal(ip netip.Addr) bool { return e.view.isLocal(ip) }

func (e *Addresses) MarkOf(ip netip.Addr) uint16 { return e.view.marks.of(ip) }

func (e *Addresses) AddMarkUser(unit string) { e.markUsers[unit] = true }

func (e *Addresses) RemoveMarkUser(unit string) { delete(e.markUsers, unit) }

func (e *Addresses) LikelyHolder(ip netip.Addr) string { return e.view.likelyHolder(ip) }

func (e *Addresses) IsOnNode(ip netip.Addr) bool { return e.view.Addresses.Has(ip) }

func (e *Addresses) Unmanaged() []netip.Addr {
	return slices.DeleteFunc(reads.Keys(e.view.Addresses.Keyed, netip.Addr.Compare), e.view.installed.Has)
}

func (e *Addresses) Handovers() *handover.Handovers { return e.view.handovers }

func (e *Addresses) TunnelNeighbour(ip netip.Addr) (n announce.TunnelNeighbour, isNeeded bool) {
	v := e.view
	n.IP = ip
	nodes := v.reportedHolders(ip)
	if len(nodes) == 0 {
		return n, !v.NodesAt.Has(ip) // The unit of a Node resolves that Node's addresses.
	}
	n.Node = nodes[0]
	n.Away = !v.IsAlive(nodes[0])
	n.Contested = v.conflicts.Get().contested
	n.Term = v.Claims.Get(ip).Term
	n.Successor = v.successor(ip)
	return n, true
}

func (e *Addresses) LacksTunnels() bool { return e.status.whyNoTunnel() != "" && e.view.isSynced() }

func (e *Addresses) ReportNoTunnel(pod, egress string, ip netip.Addr) {
	w := e.status
	if holder := w.statusHolder.Get(ip); holder == "" || holder == w.Cfg.NodeName {
		return
	}
	message := "Pod " + pod + " on node " + w.Cfg.NodeName + " cannot use Egress IP " + ip.String() +
		", which is on another node, and has no connectivity outside the cluster: " + w.whyNoTunnel()
	w.recordEventOnce(egress, topicTunnel, join(w.ipsByEgress.Get(egress)), "Warning", v1beta1.ReasonNoTunnel, message)
}
