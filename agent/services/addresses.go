package services

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/serviceip"
	"towtank/datapath/openflow"
)

// frontends lists every address of a Service port.
func (r *renderer) frontends(l *pipeline.List, sp *servicePort, svc *corev1.Service, port *corev1.ServicePort,
	internalLocal, externalLocal bool) {
	n := uint16(port.Port)
	cip := clusterIP(svc, sp.V6)
	sp.Frontends = append(sp.Frontends, pipeline.Frontend{Addr: cip, Port: n, Local: internalLocal})
	if hasNodePort(r.Cfg, svc, port) && r.nodePortFree(l, svc, port, sp.V6) {
		sp.nodePort = uint16(port.NodePort)
		sp.Frontends = append(sp.Frontends, pipeline.Frontend{
			Addr: pipeline.NodePortVIP(sp.V6), Port: sp.nodePort, NodePort: true, External: true, Local: externalLocal,
		})
	}
	sp.port = n
	var unserved []netip.Addr // for want of a stand-in
	for _, a := range servedAddresses(r.Cfg, svc) {
		cl := claim{netip.AddrPortFrom(a.Addr, n), protoNumber(protocolOf(port))}
		if a.Is6() != sp.V6 || a.Addr == cip || !r.has(l, svc, cl) || !a.balancer && !r.mayUse(l, svc, sp.Unit, cl) {
			continue
		}
		var sources []netip.Prefix
		if !a.external {
			sources = r.ownIncluded(sourceRanges(svc, sp.V6), sp.V6)
		}
		dsr := sp.direct
		x := r.external(a.Addr)
		x.oneWay = dsr && !externalLocal
		// Machines have such addresses, with other ports that nodes need: kube-vip and keepalived put a load balancer's
		// on a node, of which the others know only that it is in their subnet.
		foreign := !a.balancer || !serviceip.IsGiven(svc)
		near := r.Cfg.TransportSubnet(sp.V6).Contains(a.Addr)
		// A tenant's external IP never takes a whole Egress IP: the host's route would lead tunnels into the bridge.
		needed := r.APIServers.Has(a.Addr) || !a.balancer && r.isEgressIP(a.Addr)
		if (foreign && (x.perPort || (!dsr && (near || !a.balancer)))) || needed {
			x.perPort = true
			x.shared = true
		}
		// Also while the host does not use it: its rules come before the flows of their Change, and go after them.
		standIn := r.standIn(a.Addr)
		if r.Cfg.ProxyAll && x.perPort && !standIn.IsValid() {
			unserved = append(unserved, a.Addr)
			continue
		}
		x.standIn = standIn
		sp.external = append(sp.external, x)
		sp.Frontends = append(sp.Frontends,
			pipeline.Frontend{Addr: a.Addr, Port: n, External: true, Local: externalLocal, DSR: dsr, Sources: sources})
		if standIn.IsValid() {
			sp.Frontends = append(sp.Frontends,
				pipeline.Frontend{Addr: standIn, Port: n, External: true, Local: externalLocal, Sources: sources})
		}
	}
	if len(unserved) > 0 {
		l.Say(refOf(svc), "TooManyAddresses", "%d addresses are not served, such as %s: Services have more than %d "+
			"external addresses, and this namespace has used its share", len(unserved), unserved[0], virtualIPsMost)
	}
}

// external finds out whose an address is.
func (r *renderer) external(ip netip.Addr) external {
	nodes := r.NodesAt.Get(ip)
	return external{
		Addr: ip, shared: len(nodes) > 0,
		perPort: r.Addresses.Has(ip) || r.Held.Has(ip) || slices.Contains(nodes, r.Cfg.NodeName) ||
			r.HasLocalRoute(ip),
	}
}

// ownIncluded adds the gateway's address to source ranges that one of the node's own addresses is in: what the node
// itself sends to an external address goes by the Pod network, with the gateway's address.
func (r *renderer) ownIncluded(ranges []netip.Prefix, v6 bool) []netip.Prefix {
	gateway, ok := r.Cfg.Gateway(v6)
	if !ok {
		return ranges
	}
	in := func(a netip.Addr) bool {
		return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	if !in(gateway) && slices.ContainsFunc(r.OwnAddresses(), in) {
		ranges = append(ranges, netip.PrefixFrom(gateway, gateway.BitLen()))
	}
	return ranges
}

// sourceRanges returns the ranges of the family, none if everybody may come. With ranges of the other family only nobody
// may, unless one of them is for all of it: who writes 0.0.0.0/0 wants no limit.
func sourceRanges(svc *corev1.Service, v6 bool) []netip.Prefix {
	var out []netip.Prefix
	all := false
	for _, r := range svc.Spec.LoadBalancerSourceRanges {
		p, err := boundary.ParsePrefix(strings.TrimSpace(r))
		if err == nil && p.Addr().Is6() == v6 {
			out = append(out, p.Masked())
		}
		all = all || (err == nil && p.Bits() == 0)
	}
	if len(out) == 0 && len(svc.Spec.LoadBalancerSourceRanges) > 0 && !all {
		none := netip.IPv4Unspecified()
		if v6 {
			none = netip.IPv6Unspecified()
		}
		out = append(out, netip.PrefixFrom(none, none.BitLen()))
	}
	return out
}

// mayRoute reports whether an external address may be routed into the bridge. One that another node holds for an Egress
// may not: tunnels to that node end there. Before it is known who does, what is there stays.
func (r *renderer) mayRoute(p *pipeline.Node, ip netip.Addr) bool {
	known := r.Synced(boundary.KindEgress)
	for _, e := range r.EgressesAt.Get(ip) {
		if e.Holder == "" || e.Holder == r.Cfg.NodeName || e.OfService {
			continue
		}
		// An address from a pool goes to another node, or the status says that none has it.
		if e.FromPool || r.IsAlive(e.Holder) {
			return false
		}
		known = known && r.Synced(state.Gossip)
	}
	if known {
		return true
	}
	l := &pipeline.List{}
	p.ExternalAddress(l, ip)
	return slices.ContainsFunc(l.Objects(), r.onNode)
}

// keepWay keeps the host's route to a stand-in, if there is one: connections that the host has translated need it for
// as long as they are open.
func (r *renderer) keepWay(l *pipeline.List, p *pipeline.Node, standIn netip.Addr) {
	way := &pipeline.List{}
	p.StandInRoute(way, standIn)
	if r.onNode(way.Objects()[0]) {
		p.StandInRoute(l, standIn)
	}
}

// nodePortsOn returns the addresses of a family at which this node sends node ports to the bridge.
func (r *renderer) nodePortsOn(v6 bool) []netip.Addr {
	list := slices.DeleteFunc(slices.Clone(r.NodePortAddresses()), func(a netip.Addr) bool { return a.Is6() != v6 })
	if !v6 && r.Cfg.LoopbackNodePorts() {
		list = append(list, config.Loopback)
	}
	return list
}

func (r *renderer) inServiceNetwork(ip netip.Addr) bool {
	return slices.ContainsFunc(r.Cfg.ServiceCIDRs, func(c netip.Prefix) bool { return c.Contains(ip) })
}

// addresses adds what the addresses need around the load balancer: the refusal of other ports, host
// routes and NodePort set entries.
func (r *renderer) addresses(l *pipeline.List, p *pipeline.Node, sp *servicePort) {
	p.ServiceAddress(l, sp.Frontends[0].Addr)
	for _, f := range sp.Frontends {
		if f.OnlyStrict && sp.Proto == openflow.ProtoUDP {
			p.FragmentsTo(l, f.Addr)
		}
	}
	hostReady := r.HasGateway()
	for _, x := range sp.external {
		if !x.shared {
			p.ServiceAddress(l, x.Addr)
		} else if sp.Proto == openflow.ProtoUDP {
			p.FragmentsTo(l, x.Addr)
		}
		if !r.Cfg.ProxyAll || !hostReady {
			continue
		}
		if !x.shared && r.mayRoute(p, x.Addr) {
			p.ExternalAddress(l, x.Addr)
			if x.oneWay && !x.perPort {
				p.DirectAddress(l, x.Addr)
			}
		}
		if x.perPort {
			p.ServiceAddress(l, x.standIn) // for fragments, which have no ports
			p.OwnExternal(l, x.Addr, x.standIn, sp.Proto, sp.port)
			p.RefuseOtherPorts(l, x.Addr)
		} else if x.standIn.IsValid() {
			r.keepWay(l, p, x.standIn)
		}
	}
	if !hostReady {
		return
	}
	if ip := sp.Frontends[0].Addr; !r.inServiceNetwork(ip) {
		// Of a network that the cluster got later (a ServiceCIDR object): the host has no route to all of it.
		p.ExternalAddress(l, ip)
	}
	if sp.nodePort != 0 {
		for _, a := range r.nodePortsOn(sp.V6) {
			p.NodePort(l, a, sp.Proto, sp.nodePort)
		}
	}
}
