package paths

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/serviceip"
	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/packet"
)

// resolveOutsideMACs makes the nodes and the external host resolve each other's MAC addresses once. Without this step,
// each tested connection would send its ARP or NDP request to all machines again.
func (c *Dialler) resolveOutsideMACs() {
	for _, n := range c.Nodes {
		for _, v6 := range []bool{false, true} {
			if c.Outside != nil && c.Outside.Addr(v6).IsValid() {
				f := sim.Flow{From: c.World.NodeSource(n), To: c.Outside.Addr(v6), Port: 8080, Proto: packet.ProtoUDP}
				_, _ = c.World.Probe(f) // failures show up in the outcomes later
			}
		}
	}
}

// serviceEntry pairs a Service port with an outside client that connects to it.
type serviceEntry struct {
	*facts.ServicePort
	outsideClient
}

// fromOutside tests the connections from a client outside the cluster to a Service port, and returns the merged
// outcome. The argument e holds the client and the port. fromOutside tries the Service's load balancer IPs, external
// IPs and node port. It also lists in l.Exposures the ways in which the manifests expose the port.
//
// If the Service requests an address from an ExternalIPPool, but has no address or no node holds the address,
// fromOutside reports the port as unreachable without testing it.
func (c *Dialler) fromOutside(e serviceEntry, l *facts.Line) *facts.Outcome {
	sp := e.ServicePort
	if len(c.Nodes) == 0 {
		return &facts.Outcome{}
	}
	hasOtherBalancer := c.Plan != nil && !c.Plan.RunsTowtank && !c.Plan.IsFromCluster(sp.ID) &&
		sp.Annotations[serviceip.PoolAnnotation] == ""
	if why := c.explainer.NoAddress(sp.Service.Service); why != "" && !hasOtherBalancer {
		return facts.Only(facts.Because(facts.Unreached, "%s", why))
	}
	balanced := sp.Spec.Type == corev1.ServiceTypeLoadBalancer
	clusterIPs := model.Addresses(sp.Spec.ClusterIPs)
	var ways []*facts.Outcome
	// at dials an address that the outside network routes to the nodes.
	at := func(ip netip.Addr, to lang.Target) {
		switch holders := c.World.Holders(ip); {
		case !slices.ContainsFunc(clusterIPs, func(a netip.Addr) bool { return a.Is6() == ip.Is6() }):
			ways = append(ways, facts.Only(facts.Because(facts.Unreached, "%s has the address %s, which is not of its "+
				"spec.ipFamilies, %v",
				sp.ID, ip, sp.Spec.IPFamilies)))
		case len(holders) > 0:
			ways = append(ways, c.enter(e, c.World.Node(holders[0]), ip, to))
		default:
			ways = append(ways, c.enterEach(sp, true, func(n *sim.Node) *facts.Outcome {
				return c.enter(e, n, ip, to)
			}))
		}
	}
	byAddress := func(ip netip.Addr) lang.Target {
		to := sp.Target(lang.AddrIP)
		to.Address = lang.Address{Kind: lang.AddrIP, IP: ip}
		return to
	}
	note := fmt.Sprintf("%s has no load-balancer IP in the simulation", sp.ID)
	for i, in := range sp.Status.LoadBalancer.Ingress {
		ip, err := netip.ParseAddr(in.IP)
		pooled := sp.Annotations[serviceip.PoolAnnotation] != ""
		switch {
		case err != nil: // a load balancer that has a name
		case ptr.Deref(in.IPMode, "") == corev1.LoadBalancerIPModeProxy:
		case pooled && len(c.World.Holders(ip)) == 0:
			return facts.Only(facts.Because(facts.Unreached, "%s", c.explainer.NotHeld(sp.Service.Service, in.IP)))
		case !e.isAdmitted(ip), !e.isSimulatedSourceAdmitted(ip):
		case i == 0:
			at(ip, sp.Target(lang.AddrLB))
		default:
			at(ip, byAddress(ip))
		}
		if err == nil {
			note = ""
		}
	}
	if balanced && !e.isAdmitted(clusterIPs[0]) {
		why := facts.Because(facts.Blocked,
			"The load balancer of %s admits only %s (spec.loadBalancerSourceRanges); that does "+
				"not close its node ports", sp.ID, lists.Summarize(sp.Spec.LoadBalancerSourceRanges))
		why.Policies = []string{sp.ID}
		if _, _, ok := e.flow(c, clusterIPs[0]); ok {
			ways = append(ways, facts.Only(why))
		}
	}
	for _, ip := range model.Addresses(sp.Spec.ExternalIPs) {
		at(ip, byAddress(ip))
	}
	addExposures(l, sp)
	switch {
	case sp.Port.NodePort != 0:
		for _, ip := range clusterIPs {
			ways = append(ways, c.enterEach(sp, balanced, func(n *sim.Node) *facts.Outcome {
				to := sp.Target(lang.AddrNodePort)
				to.Node = Ref(n)
				return c.enter(e, n, n.Transport(ip.Is6()), to)
			}))
		}
		if c.HasExplicitNodePort(sp) {
			l.Exposures = lists.Union(l.Exposures, fmt.Sprint("node port ", sp.Port.NodePort))
		}
	case balanced && len(ways) == 0:
		return facts.Only(facts.Because(facts.Unknown,
			"%s has no node port, and no load balancer here leads to the nodes: not tested",
			sp.ID))
	}
	o := facts.Merge(ways)
	if balanced && note != "" && sp.Port.NodePort != 0 {
		why := facts.Because(facts.Reached, "%s: its node port %d was tested instead", note, sp.Port.NodePort)
		why.Key = "no load balancer"
		why.Subject = sp.ID
		o.Causes = append(o.Causes, why)
	}
	return o
}

// addExposures adds the external IPs and the load balancer of Service port sp to l.Exposures, the list of ways in which
// the target is exposed outside the cluster.
func addExposures(l *facts.Line, sp *facts.ServicePort) {
	for _, ip := range model.Addresses(sp.Spec.ExternalIPs) {
		l.Exposures = lists.Union(l.Exposures, ip.String())
	}
	if sp.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return
	}
	l.Exposures = lists.Union(l.Exposures, "a load balancer")
	if sp.Spec.LoadBalancerIP != "" {
		l.Exposures = lists.Union(l.Exposures, sp.Spec.LoadBalancerIP)
	}
}

// HasExplicitNodePort reports whether the manifests set the nodePort of sp explicitly.
func (c *Dialler) HasExplicitNodePort(sp *facts.ServicePort) bool {
	return c.givenPort(sp)["nodePort"] != nil
}

// givenPort returns the fields of Service port sp as they are written in the input manifests, without defaults. It
// returns nil if the manifests do not contain the port.
func (c *Dialler) givenPort(sp *facts.ServicePort) untyped.Fields {
	if c.Plan == nil {
		return nil
	}
	ports := c.Plan.Objects[sp.ID].List("spec", "ports")
	if sp.Index >= len(ports) {
		return nil
	}
	port, _ := ports[sp.Index].(map[string]any)
	return port
}

// sourceRanges returns the loadBalancerSourceRanges of svc. An empty result means that all clients are admitted.
func sourceRanges(svc *corev1.Service) policy.Networks {
	var blocks []policy.Block
	for _, text := range svc.Spec.LoadBalancerSourceRanges {
		for _, p := range policy.Prefixes(strings.TrimSpace(text)) {
			blocks = append(blocks, policy.Block{CIDR: p})
		}
	}
	return policy.NetworksOf(blocks...)
}

// isAdmitted reports whether the Service's loadBalancerSourceRanges admit the real address that the outside client
// represents. The argument serviceIP only selects the IP family.
func (e serviceEntry) isAdmitted(serviceIP netip.Addr) bool {
	ranges := sourceRanges(e.Service.Service)
	return ranges.IsEmpty() || ranges.Contains(e.source(serviceIP))
}

// isSimulatedSourceAdmitted reports whether the Service's loadBalancerSourceRanges admit the source address that the
// outside client has in the simulation. The argument serviceIP only selects the IP family.
func (e serviceEntry) isSimulatedSourceAdmitted(serviceIP netip.Addr) bool {
	ranges := sourceRanges(e.Service.Service)
	return ranges.IsEmpty() || ranges.Contains(cmp.Or(e.bind[policy.Family(serviceIP)], e.host.Addr(serviceIP.Is6())))
}

// enterEach tests Service port sp through the nodes at which a client outside the cluster may arrive, and returns the
// merged outcome. It calls the function enter to test one node.
//
// The caller sets hasHealthChecks if a load balancer with health checks picks the node. If the Service then has
// externalTrafficPolicy Local, only the nodes with an endpoint are tested, provided that there are any.
//
// If the choice of node should not affect the outcome, enterEach first tests one node with an endpoint and one without.
// It skips the other nodes if both outcomes are the same.
func (c *Dialler) enterEach(sp *facts.ServicePort, hasHealthChecks bool,
	enter func(*sim.Node) *facts.Outcome) *facts.Outcome {
	var with, without []*sim.Node
	for _, n := range c.Nodes {
		if sp.On[n.Name()] {
			with = append(with, n)
		} else {
			without = append(without, n)
		}
	}
	all := func(nodes []*sim.Node) (out []*facts.Outcome) {
		for _, n := range nodes {
			out = append(out, enter(n))
		}
		return out
	}
	if sp.Local() && hasHealthChecks && len(with) > 0 {
		return facts.Merge(all(with))
	}
	if !sp.Local() && !sp.Hinted && c.nodesAreUniform() && !judge.AdmitsByAddress(sp.Destinations()...) {
		two := slices.Concat(with[:min(1, len(with))], without[:min(1, len(without))])
		slices.SortFunc(two, func(a, b *sim.Node) int { return slices.Index(c.Nodes, a) - slices.Index(c.Nodes, b) })
		if found := all(two); found[0].Same(found[len(found)-1]) {
			return facts.Merge(found)
		}
	}
	return facts.Merge(all(c.Nodes))
}

// enter simulates a connection from a client outside the cluster to a Service port, and returns the outcome. The
// argument e holds the client and the port. The connection is addressed to ip, and enters the cluster at node n. The
// argument probeTarget is the same destination as a scenario file writes it, so that a scenario can repeat the
// connection.
func (c *Dialler) enter(e serviceEntry, n *sim.Node, ip netip.Addr, probeTarget lang.Target) *facts.Outcome {
	sp := e.ServicePort
	f, from, ok := e.flow(c, ip)
	probe := lang.Probe{From: from, To: probeTarget}
	f.Port = probeTarget.Port
	switch {
	case !ok:
		return &facts.Outcome{}
	case probeTarget.Kind == lang.AddrNodePort:
		f.Port = uint16(sp.Port.NodePort)
		if ip.Is6() && n.Transport(false).IsValid() {
			probe.Flow.Family = "v6"
		}
	case !n.Netns().HasAddress(ip) && (c.Plan != nil || sp.Local() || c.Outside.Net() == ""):
		f.Next, probe.Flow.Next = n, Ref(n)
	}
	a := attempt{flow: f, probe: probe, source: e.source(ip), onNode: sp.Local()}
	if !sp.Local() {
		a.proxyNode = n.Name()
	}
	return c.dialService(sp, a, n.Name())
}

// DialFromOutside returns the outcome of connections to sp from the given outside address.
func (c *Dialler) DialFromOutside(sp *facts.ServicePort, from netip.Addr) *facts.Outcome {
	return c.fromOutside(serviceEntry{sp, c.outsideClientAt(from)}, &facts.Line{})
}
