package services

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/openflow"
)

// renderConntrack adds objects that list the valid backends of a UDP or SCTP Service port, for the switch's conntrack
// zone and for the kernel's. Conntrack entries with other backends are flushed. It adds nothing for TCP, whose
// connections are left for their peers to close.
func (r *renderer) renderConntrack(l *pipeline.List, sp *servicePort) {
	if sp.Proto == openflow.ProtoTCP {
		return
	}
	var backends []netip.AddrPort
	for _, b := range sp.Serving {
		backends = append(backends, b.AddrPort)
	}
	for _, e := range sp.chainedEndpoints {
		backends = append(backends, e.AddrPort)
	}
	add := func(zone uint16, to netip.AddrPort, backends ...netip.AddrPort) {
		r.addDestination(l, zone, sp.Proto, to, backends, sp.masquerading)
	}
	for _, f := range sp.Frontends {
		at := netip.AddrPortFrom(f.Addr, f.Port)
		if f.OnlyStrict { // other Pods reach the address itself
			r.addDestination(l, pipeline.ServiceZone(sp.V6), sp.Proto, at, append(slices.Clip(backends), at),
				append(slices.Clip(sp.masquerading), at))
			continue
		}
		add(pipeline.ServiceZone(sp.V6), at, backends...)
		if !f.NodePort {
			continue
		}
		for _, node := range r.nodePortsOn(sp.V6) {
			to := netip.AddrPortFrom(node, f.Port)
			if !node.IsLoopback() {
				// Pods and the node itself dial the node's own address.
				add(pipeline.ServiceZone(sp.V6), to, backends...)
			}
			add(0, to, at)
		}
	}
	for _, x := range sp.external {
		if x.perPort && x.standIn.IsValid() {
			add(0, netip.AddrPortFrom(x.Addr, sp.port), netip.AddrPortFrom(x.standIn, sp.port))
		}
	}
}

// addDestination adds an object to the list l that declares which backends are valid for connections to the given
// address and port, in the given conntrack zone. Conntrack entries for that destination with other backends are
// flushed.
//
// The parameter masqueradingBackends lists the backends through which traffic would leave the cluster with a node's
// address. With strictEgress, connections to those backends are flushed too if they come from a Pod that has an Egress.
// That does not apply in zone 0, the host's own.
func (r *renderer) addDestination(l *pipeline.List, zone uint16, proto uint8, to netip.AddrPort,
	backends, masqueradingBackends []netip.AddrPort) {
	d, err := conntrack.NewDestination(zone, proto, to, backends)
	if err == nil && zone != 0 && len(masqueradingBackends) > 0 {
		var strict []netip.Addr
		for _, pod := range reads.Keys(r.StrictPods.Keyed, cmp.Compare) {
			strict = append(strict, r.StrictPods.Get(pod)...)
		}
		strict = slices.DeleteFunc(strict, func(a netip.Addr) bool { return a.Is6() != to.Addr().Is6() })
		d = d.Barring(strict, masqueradingBackends)
	}
	pipeline.Add(l, d, err)
}

// renderRest adds the objects that flush the conntrack entries of Service ports that no longer exist. The objects match
// every entry that was translated for a Service, unless addDestination has declared the entry's destination. TCP
// entries are not flushed.
func (r *renderer) renderRest(l *pipeline.List, _ string) (rank datapath.Precedence) {
	ours := []netip.Prefix{virtualNet4, virtualNet6}
	for _, v6 := range r.Cfg.Families() {
		pipeline.Add(l, conntrack.NewRest(pipeline.ServiceZone(v6), pipeline.ServiceMark), nil)
		vip := pipeline.NodePortVIP(v6)
		ours = append(ours, netip.PrefixFrom(vip, vip.BitLen()))
	}
	if r.Cfg.HostRulesFirst {
		ours = append(ours, pipeline.VirtualReserved)
	}
	pipeline.Add(l, conntrack.NewRest(0, 0, ours...), nil)
	return rank
}
