package ovsdummy

import (
	"net/netip"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// sctpLimits decides which SCTP steps must be skipped because of the limitations of OVS's userspace datapath.
type sctpLimits struct {
	api *kube.Cluster
	// byAddresses is set if conntrack ignores SCTP ports. All traffic between the two ends of an association then
	// counts as established, and policies never see it.
	byAddresses bool
	last        map[[2]netip.Addr]association // by the two addresses, the lower one first
}

// association records the destination of an SCTP association, and the cluster's resourceVersion when it was opened.
type association struct {
	to      netip.AddrPort
	version uint64
}

// whySkipFlow returns the reason for skipping a scenario step that sends the traffic f, or "" if the step can run. Only
// SCTP steps are skipped. whySkipFlow remembers each SCTP association that it allows. OVS before version 3.2 would
// mistake a later association between the same two addresses for the remembered one.
func (l *sctpLimits) whySkipFlow(to lang.Address, f runner.Flow) string {
	if f.Proto != packet.ProtoSCTP {
		return ""
	}
	if to.IsService() {
		return "OVS's userspace datapath does not translate SCTP ports"
	}
	ends := [2]netip.Addr{f.From.Addr(f.To.Is6()), f.To}
	if ends[1].Less(ends[0]) {
		ends[0], ends[1] = ends[1], ends[0]
	}
	now := association{netip.AddrPortFrom(f.To, f.Port), l.api.Version()}
	policed := len(l.api.List(kube.KindNetworkPolicy))+len(l.api.List(kube.KindClusterNetworkPolicy)) > 0
	if last, ok := l.last[ends]; ok && last != now && policed && l.byAddresses {
		return "before version 3.2, OVS's userspace datapath tracks SCTP by addresses alone, so policies would take " +
			"this for an earlier association"
	}
	l.last[ends] = now
	return ""
}
