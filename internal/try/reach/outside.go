package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/serviceip"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/packet"
)

// meetOutside has the nodes and the host outside resolve each other's MACs. Each connection would ask all machines
// anew.
func (c *cluster) meetOutside() {
	for _, n := range c.nodes {
		for _, v6 := range []bool{false, true} {
			if c.outside != nil && c.outside.Addr(v6).IsValid() {
				f := sim.Flow{From: c.world.NodeSource(n), To: c.outside.Addr(v6), Port: 8080, Proto: packet.ProtoUDP}
				_, _ = c.world.Probe(f) // the cells tell what fails
			}
		}
	}
}

// entering is a port of a Service with a client outside the cluster.
type entering struct {
	*servicePort
	outsider
}

// fromOutside dials a port of a Service from the host outside: at its load balancers, its external IPs and its node
// port. An address that it asks for and does not have, or that no node holds, is not reached in a cluster either.
func (c *cluster) fromOutside(e entering, l *line) *outcome {
	sp := e.servicePort
	if len(c.nodes) == 0 {
		return &outcome{}
	}
	if why := c.why.NoAddress(sp.Service); why != "" {
		return only(because(Unreached, "%s", why))
	}
	balanced := sp.Spec.Type == corev1.ServiceTypeLoadBalancer
	clusterIPs := addresses(sp.Spec.ClusterIPs)
	var ways []*outcome
	// at dials an address that the network leads to the nodes.
	at := func(ip netip.Addr, to lang.Target) {
		switch holders := c.world.Holders(ip); {
		case !slices.ContainsFunc(clusterIPs, func(a netip.Addr) bool { return a.Is6() == ip.Is6() }):
			ways = append(ways, only(because(Unreached, "%s has the address %s, which is not of its "+
				"spec.ipFamilies, %v",
				sp.id, ip, sp.Spec.IPFamilies)))
		case len(holders) > 0:
			ways = append(ways, c.enter(e, c.world.Node(holders[0]), ip, to))
		default:
			ways = append(ways, c.enterEach(sp, true, func(n *sim.Node) *outcome { return c.enter(e, n, ip, to) }))
		}
	}
	byAddress := func(ip netip.Addr) lang.Target {
		to := sp.target(lang.AddrIP)
		to.Address = lang.Address{Kind: lang.AddrIP, IP: ip}
		return to
	}
	note := fmt.Sprintf("%s has no load-balancer IP in the simulation", sp.id)
	for i, in := range sp.Status.LoadBalancer.Ingress {
		ip, err := netip.ParseAddr(in.IP)
		pooled := sp.Annotations[serviceip.PoolAnnotation] != ""
		switch {
		case err != nil: // a load balancer that has a name
		case ptr.Deref(in.IPMode, "") == corev1.LoadBalancerIPModeProxy:
		case pooled && len(c.world.Holders(ip)) == 0:
			return only(because(Unreached, "%s", c.why.NotHeld(sp.Service, in.IP)))
		case !e.admitted(ip), !e.isDialled(ip):
		case i == 0:
			at(ip, sp.target(lang.AddrLB))
		default:
			at(ip, byAddress(ip))
		}
		if err == nil {
			note = ""
		}
	}
	if balanced && !e.admitted(clusterIPs[0]) {
		why := because(Blocked, "The load balancer of %s admits only %s (spec.loadBalancerSourceRanges); that does "+
			"not close its node ports", sp.id, some(sp.Spec.LoadBalancerSourceRanges))
		why.policies = []string{sp.id}
		if _, _, ok := e.flow(c, clusterIPs[0]); ok {
			ways = append(ways, only(why))
		}
	}
	for _, ip := range addresses(sp.Spec.ExternalIPs) {
		at(ip, byAddress(ip))
		l.doors = union(l.doors, ip.String())
	}
	if balanced {
		l.doors = union(l.doors, "a load balancer")
	}
	if balanced && sp.Spec.LoadBalancerIP != "" {
		l.doors = union(l.doors, sp.Spec.LoadBalancerIP)
	}
	switch {
	case sp.port.NodePort != 0:
		for _, ip := range clusterIPs {
			ways = append(ways, c.enterEach(sp, balanced, func(n *sim.Node) *outcome {
				to := sp.target(lang.AddrNodePort)
				to.Node = ref(n)
				return c.enter(e, n, n.Transport(ip.Is6()), to)
			}))
		}
		if c.givesNodePort(sp) {
			l.doors = union(l.doors, fmt.Sprint("node port ", sp.port.NodePort))
		}
	case balanced && len(ways) == 0:
		return only(because(Unknown, "%s has no node port, and no load balancer here leads to the nodes: not tested",
			sp.id))
	}
	o := merge(ways)
	if balanced && note != "" && sp.port.NodePort != 0 {
		why := because(Reached, "%s: its node port %d was tested instead", note, sp.port.NodePort)
		why.key, why.subject = "no load balancer", sp.id
		o.causes = append(o.causes, why)
	}
	return o
}

// givesNodePort reports whether the manifests say which node port a port has.
func (c *cluster) givesNodePort(sp *servicePort) bool {
	if c.Plan == nil {
		return false
	}
	ports := c.Plan.Objects[sp.id].List("spec", "ports")
	if sp.index >= len(ports) {
		return false
	}
	port, _ := ports[sp.index].(map[string]any)
	return port["nodePort"] != nil
}

// sourceRanges returns the networks that the load balancer of a Service admits. It is empty if it admits everybody.
func sourceRanges(svc *corev1.Service) policy.Networks {
	var blocks []policy.Block
	for _, text := range svc.Spec.LoadBalancerSourceRanges {
		for _, p := range policy.Prefixes(strings.TrimSpace(text)) {
			blocks = append(blocks, policy.Block{CIDR: p})
		}
	}
	return policy.NetworksOf(blocks...)
}

// admitted reports whether the load balancer of a Service lets a client in that dials an address.
func (e entering) admitted(to netip.Addr) bool {
	ranges := sourceRanges(e.Service)
	return ranges.IsEmpty() || ranges.Contains(e.source(to))
}

// isDialled reports whether the load balancer would also admit the address from which the simulation dials.
func (e entering) isDialled(to netip.Addr) bool {
	ranges := sourceRanges(e.Service)
	return ranges.IsEmpty() || ranges.Contains(cmp.Or(e.bind[policy.Family(to)], e.host.Addr(to.Is6())))
}

func (sp *servicePort) local() bool {
	return sp.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}

// enterEach dials by way of each node. With checked it is a load balancer that does, which under the policy Local sends
// only to nodes with an endpoint. Where nodes cannot differ, one with an endpoint and one without stand for all.
func (c *cluster) enterEach(sp *servicePort, checked bool, enter func(*sim.Node) *outcome) *outcome {
	var with, without []*sim.Node
	for _, n := range c.nodes {
		if sp.on[n.Name()] {
			with = append(with, n)
		} else {
			without = append(without, n)
		}
	}
	all := func(nodes []*sim.Node) (out []*outcome) {
		for _, n := range nodes {
			out = append(out, enter(n))
		}
		return out
	}
	if sp.local() && checked && len(with) > 0 {
		return merge(all(with))
	}
	if !sp.local() && !sp.hinted && c.alike() && !admitsByAddress(sp.destinations()...) {
		two := slices.Concat(with[:min(1, len(with))], without[:min(1, len(without))])
		slices.SortFunc(two, func(a, b *sim.Node) int { return slices.Index(c.nodes, a) - slices.Index(c.nodes, b) })
		if found := all(two); found[0].same(found[len(found)-1]) {
			return merge(found)
		}
	}
	return merge(all(c.nodes))
}

// enter dials an address from outside, by way of a node.
func (c *cluster) enter(e entering, n *sim.Node, ip netip.Addr, to lang.Target) *outcome {
	sp := e.servicePort
	f, from, ok := e.flow(c, ip)
	probe := lang.Probe{From: from, To: to}
	switch f.Port = to.Port; {
	case !ok:
		return &outcome{}
	case to.Kind == lang.AddrNodePort:
		f.Port = uint16(sp.port.NodePort)
		if ip.Is6() && n.Transport(false).IsValid() {
			probe.Flow.Family = "v6"
		}
	case !n.Netns().HasAddress(ip) && (c.Plan != nil || sp.local() || c.outside.Net() == ""):
		f.Next, probe.Flow.Next = n, ref(n)
	}
	a := attempt{flow: f, probe: probe, source: e.source(ip), onNode: sp.local()}
	if !sp.local() {
		a.proxy = n.Name()
	}
	return c.dialService(sp, a, n.Name())
}
