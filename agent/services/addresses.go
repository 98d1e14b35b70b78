package services

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/serviceip"
	"towtank/agent/state"
	"towtank/datapath/openflow"
)

// addFrontends adds every address on which this node serves a Service port to sp.Frontends: the ClusterIP, the node
// port and the external addresses. It also adds the virtual addresses to which the host may translate the external ones
// (see virtualIPs). The last two arguments say whether the internal and the external traffic policy are Local.
func (r *renderer) addFrontends(l *pipeline.List, sp *servicePort, svc *corev1.Service, port *corev1.ServicePort,
	internalLocal, externalLocal bool) {
	n := uint16(port.Port)
	cip := clusterIP(svc, sp.V6)
	sp.Frontends = append(sp.Frontends, pipeline.Frontend{Addr: cip, Port: n, Local: internalLocal})
	if hasNodePort(r.Cfg, svc, port) && r.nodePortFree(l, svc, port, sp.V6) {
		sp.nodePort = uint16(port.NodePort)
		sp.Frontends = append(sp.Frontends, pipeline.Frontend{
			Addr: nodePortTarget(r.Cfg, sp.V6), Port: sp.nodePort, NodePort: true, External: true, Local: externalLocal,
		})
	}
	sp.port = n
	var unserved []netip.Addr // addresses that lack a stand-in
	for _, a := range servedAddresses(r.Cfg, svc) {
		cl := claim{netip.AddrPortFrom(a.Addr, n), rule.Protocol(port.Protocol)}
		if a.Is6() != sp.V6 || a.Addr == cip || !r.winsClaim(l, svc, cl) {
			continue
		}
		if !a.balancer && !r.mayUse(l, svc, sp.Unit, cl) {
			continue
		}
		var sources []netip.Prefix
		if !a.external {
			sources = r.withGateway(sourceRanges(svc, sp.V6), sp.V6)
		}
		dsr := sp.direct
		x := r.classifyAddress(a.Addr)
		x.oneWay = dsr && !externalLocal
		// Such an address may belong to a machine whose other ports the nodes need. For example, kube-vip and
		// keepalived put a load balancer's address on a node, and the other nodes know only that it is in their subnet.
		foreign := !a.balancer || !serviceip.IsGiven(svc)
		near := r.Cfg.TransportSubnet(sp.V6).Contains(a.Addr) || r.Cfg.Internal.Address(sp.V6).Contains(a.Addr)
		// A tenant's external IP never takes over a whole Egress IP: the host route would send tunnel packets into the
		// bridge.
		needed := r.APIServers.Has(a.Addr) || (!a.balancer && r.mayBeEgressIP(x)) || r.hasLostItsHolder(a.Addr)
		mayBeOfMachine := x.perPort || (!dsr && (near || !a.balancer))
		if (foreign && mayBeOfMachine) || needed {
			x.perPort = true
			x.shared = true
		}
		// Serve the stand-in even while the host does not use it, because a Change adds host rules before the flows and
		// removes them after the flows.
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
			"external addresses, and this namespace has used its share", len(unserved), unserved[0], maxVirtualIPs)
	}
}

// classifyAddress returns an externalAddress for the address ip. Its field perPort is set if the address belongs to
// this node, and its field shared is set if any Node lists the address.
func (r *renderer) classifyAddress(ip netip.Addr) externalAddress {
	nodes := r.NodesAt.Get(ip)
	return externalAddress{
		Addr: ip, shared: len(nodes) > 0,
		perPort: r.Addresses.Has(ip) || r.Held.Has(ip) || slices.Contains(nodes, r.Cfg.NodeName) ||
			r.HasLocalRoute(ip),
	}
}

// withGateway adds the address of the node's Pod gateway to a Service's allowed source ranges, if the ranges contain
// one of the node's addresses. The node's own traffic to an external address enters the Pod network with the gateway's
// address as its source.
func (r *renderer) withGateway(ranges []netip.Prefix, v6 bool) []netip.Prefix {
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

// sourceRanges returns the loadBalancerSourceRanges of svc in one IP family, or nil if all clients are allowed. If svc
// has only ranges of the other family, the result is a range that matches no client. The exception is a /0 range such
// as 0.0.0.0/0, which is taken to mean no limit in either family.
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

// hasLostItsHolder reports whether ip is an Egress IP from a pool whose status names another node, but also reports
// that it is not assigned. That node may be dead, or may still forward without its agent. So this node must serve the
// Service's ports itself, but must not intercept the tunnel packets to the address.
func (r *renderer) hasLostItsHolder(ip netip.Addr) bool {
	return slices.ContainsFunc(r.EgressesAt.Get(ip), func(e state.EgressAt) bool {
		isElsewhere := e.Holder != "" && e.Holder != r.Cfg.NodeName
		return e.FromPool && !e.OfService && e.IsUnassigned && isElsewhere
	})
}

// mayRoute reports whether the host may route a Service's external address ip into the bridge. The result is false if
// another node holds the address as an Egress IP, because tunnel packets for that node are sent to the address. As an
// exception, the result is true if that node is dead and the Egress IP is not from a pool.
//
// Until the agent knows which node holds the address, the result is true only if the route is already installed.
func (r *renderer) mayRoute(p *pipeline.Node, ip netip.Addr) bool {
	known := r.Synced(boundary.KindEgress)
	for _, e := range r.EgressesAt.Get(ip) {
		if e.Holder == "" || e.Holder == r.Cfg.NodeName || e.OfService {
			continue
		}
		// A pool address moves to another node, or its status reports that none has it (see hasLostItsHolder).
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

// keepStandInRoute keeps the host's route to the address standIn, but only if the route is already installed. A
// stand-in is a virtual address to which the host translates a Service's external address. Translated connections need
// the route for as long as they are open.
func (r *renderer) keepStandInRoute(l *pipeline.List, p *pipeline.Node, standIn netip.Addr) {
	way := &pipeline.List{}
	p.StandInRoute(way, standIn)
	if r.onNode(way.Objects()[0]) {
		p.StandInRoute(l, standIn)
	}
}

// nodePortsOn returns the addresses of one IP family on which this node sends node port traffic to the bridge.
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

// renderFragments adds the flows for IP fragments to a frontend whose address has other ports that are not a Service's.
func renderFragments(l *pipeline.List, p *pipeline.Node, proto uint8, f pipeline.Frontend) {
	if proto == openflow.ProtoUDP {
		p.FragmentsTo(l, f.Addr)
	}
	p.DropUnopenedFragments(l, proto, f)
}

// renderAddresses adds the objects that the addresses of a Service port need apart from load balancing: flows that
// reject other ports, host routes and rules, and ipset entries for the node port.
func (r *renderer) renderAddresses(l *pipeline.List, p *pipeline.Node, sp *servicePort) {
	p.ServiceAddress(l, sp.Frontends[0].Addr)
	for _, f := range sp.Frontends {
		if f.OnlyStrict {
			renderFragments(l, p, sp.Proto, f)
		}
		if f.NodePort {
			p.DropUnopenedFragments(l, sp.Proto, f)
		}
	}
	hostReady := r.HasGateway()
	for _, x := range sp.external {
		if x.shared {
			renderFragments(l, p, sp.Proto, pipeline.Frontend{Addr: x.Addr, Port: sp.port})
		} else {
			p.ServiceAddress(l, x.Addr)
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
		if x.oneWay && x.perPort && !r.NodesAt.Has(x.Addr) { // a Node's address is always translated
			p.DirectReplies(l, x.Addr)
		}
		if x.perPort {
			p.ServiceAddress(l, x.standIn) // for fragments, which have no ports
			p.OwnExternal(l, x.Addr, x.standIn, sp.Proto, sp.port)
			p.RefuseOtherPorts(l, x.Addr)
		} else if x.standIn.IsValid() {
			r.keepStandInRoute(l, p, x.standIn)
		}
	}
	if !hostReady {
		return
	}
	if ip := sp.Frontends[0].Addr; !r.inServiceNetwork(ip) {
		// The ClusterIP is from a ServiceCIDR object that was added later, so no host route covers it.
		p.ExternalAddress(l, ip)
	}
	if sp.nodePort != 0 {
		for _, a := range r.nodePortsOn(sp.V6) {
			p.NodePort(l, a, sp.Proto, sp.nodePort)
		}
	}
}
