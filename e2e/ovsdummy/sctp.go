package ovsdummy

import (
	"net/netip"

	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// sctpLimits knows what the userspace datapath cannot do with SCTP.
type sctpLimits struct {
	api *kube.Cluster
	// byAddresses is set if conntrack ignores SCTP ports. All traffic between the two ends of an association then
	// counts as established, and policies never see it.
	byAddresses bool
	last        map[[2]netip.Addr]association // by its ends, the lower one first
}

// association is what policies were asked about, and the version of the API's objects at that time.
type association struct {
	to      netip.AddrPort
	version uint64
}

// whySkipFlow returns why a step with some traffic is skipped, or "".
func (l *sctpLimits) whySkipFlow(to lang.Address, f scenarios.Flow) string {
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
