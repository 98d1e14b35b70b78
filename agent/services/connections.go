package services

import (
	"net/netip"
	"slices"

	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/openflow"
)

// connections adds where kept connections to a Service port may lead, on the switch and in the kernel. Those of TCP are
// left to their ends.
func (r *renderer) connections(l *pipeline.List, sp *servicePort) {
	if sp.Proto == openflow.ProtoTCP {
		return
	}
	var backends []netip.AddrPort
	for _, b := range sp.Serving {
		backends = append(backends, b.AddrPort)
	}
	for _, e := range sp.behind {
		backends = append(backends, e.AddrPort)
	}
	add := func(zone uint16, to netip.AddrPort, backends ...netip.AddrPort) {
		d, err := conntrack.NewDestination(zone, sp.Proto, to, backends)
		pipeline.Add(l, d, err)
	}
	for _, f := range sp.Frontends {
		at := netip.AddrPortFrom(f.Addr, f.Port)
		if f.OnlyStrict { // other Pods reach the address itself
			add(pipeline.ServiceZone(sp.V6), at, append(slices.Clip(backends), at)...)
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

// rest adds that nothing else is kept which was translated for a Service.
func (r *renderer) rest(l *pipeline.List, _ string) (rank datapath.Precedence) {
	ours := []netip.Prefix{virtualNet4, virtualNet6}
	for _, v6 := range r.Cfg.Families() {
		pipeline.Add(l, conntrack.NewRest(pipeline.ServiceZone(v6), pipeline.ServiceMark), nil)
		vip := pipeline.NodePortVIP(v6)
		ours = append(ours, netip.PrefixFrom(vip, vip.BitLen()))
	}
	pipeline.Add(l, conntrack.NewRest(0, 0, ours...), nil)
	return rank
}
