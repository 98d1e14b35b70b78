package reach

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/netpol"
	"towtank/internal/try/plan"
	"towtank/scenarios"
	"towtank/sim"
	"towtank/sim/kube"
)

// A verdict is in doubt if a real cluster may give another one for the same input: because the simulation has made up
// an address or a placement, or because a policy of another network plugin has a say. Such a verdict is shown as ?.

// private are the networks in which Pods and nodes are taken to be if the input does not say where they are.
var private = [2][]netip.Prefix{
	prefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"), prefixes("fc00::/7"),
}

// widestHosts is, by family, the length of the widest prefix that is taken to name machines. The Pod network of a
// whole cluster is wider.
var widestHosts = [2]int{21, 64}

// relation says whether networks have all of some prefixes, and whether they have any part of one.
func (n networks) relation(to []netip.Prefix) (all, any bool) {
	all = len(to) > 0
	for _, p := range to {
		whole := false
		for _, b := range n {
			if !b.cidr.Overlaps(p) {
				continue
			}
			shared := p
			if b.cidr.Bits() > p.Bits() {
				shared = b.cidr
			}
			whole = whole || shared == p && !slices.ContainsFunc(b.except, p.Overlaps)
			any = any || !slices.ContainsFunc(b.except, func(e netip.Prefix) bool { return within(shared, e) })
		}
		all = all && whole
	}
	return all, any
}

func within(inner, outer netip.Prefix) bool {
	return outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
}

// wide returns the networks without the prefixes that are too small for a Pod network.
func (n networks) wide() (out networks) {
	narrow := func(p netip.Prefix) bool { return p.Bits() >= widestHosts[familyOf(p.Addr())] }
	for _, b := range n {
		if !narrow(b.cidr) {
			out = append(out, block{b.cidr, slices.DeleteFunc(slices.Clone(b.except), narrow)})
		}
	}
	return out
}

func ofFamily(all []netip.Prefix, family int) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool { return familyOf(p.Addr()) != family })
}

// nodeAddresses returns the addresses of a family that the nodes may really have.
func (c *cluster) nodeAddresses(family int) (out []netip.Prefix) {
	for _, n := range c.nodes {
		given := c.Plan.Addresses["Node "+n.Name()]
		i := slices.IndexFunc(given, func(a netip.Addr) bool { return familyOf(a) == family })
		if i < 0 {
			return private[family]
		}
		out = append(out, netip.PrefixFrom(given[i], given[i].BitLen()))
	}
	return out
}

// doubter returns a function that reports whether networks may treat the real address of a Pod otherwise than its
// simulated one.
func (c *cluster) doubter(n networks) func(p *pod, ip netip.Addr) bool {
	if c.Plan == nil {
		return func(*pod, netip.Addr) bool { return false }
	}
	var ofPods, ofNodes [2]struct{ all, any bool }
	for family := range ofPods {
		if given := ofFamily(c.Plan.PodNetworks, family); len(given) > 0 {
			ofPods[family].all, ofPods[family].any = n.relation(given)
		} else {
			ofPods[family].all, ofPods[family].any = n.wide().relation(private[family])
		}
		ofNodes[family].all, ofNodes[family].any = n.relation(c.nodeAddresses(family))
	}
	return func(p *pod, ip netip.Addr) bool {
		may, inside := ofPods[familyOf(ip)], n.contains(ip)
		switch i := slices.IndexFunc(p.given, func(a netip.Addr) bool { return a.Is6() == ip.Is6() }); {
		case i >= 0:
			return n.contains(p.given[i]) != inside
		case p.kind.pooled:
			return false
		case p.kind.hostNetwork:
			may = ofNodes[familyOf(ip)]
		}
		return inside && !may.all || !inside && may.any
	}
}

// doubtfulNodes reports whether networks may have some of the made-up addresses that nodes send from, and not all.
func (c *cluster) doubtfulNodes(n networks, v6 bool) bool {
	if c.Plan == nil {
		return false
	}
	family := 0
	if v6 {
		family = 1
	}
	may := c.nodeAddresses(family)
	if len(c.Plan.PodNetworks) > 0 && !slices.Equal(may, private[family]) {
		return false
	}
	all, any := n.relation(private[family])
	return any && !all
}

// doubtfulAt reports whether an egress rule may treat the real address of a destination otherwise.
func (c *cluster) doubtfulAt(x *exitRule, d destination, server *pod) bool {
	if c.Plan == nil {
		return false
	}
	if d.anywhere {
		outside := slices.DeleteFunc(slices.Clone(x.networks), func(b block) bool { return c.isServiceNetwork(b.cidr) })
		all, _ := outside.wide().relation(private[familyOf(d.at.Addr())])
		return x.nodes || len(outside) > 0 && !(all && outside.contains(d.at.Addr()))
	}
	if n := c.nodeAt[d.at.Addr()]; server == nil && n != nil {
		server = &pod{kind: kind{hostNetwork: true}, given: c.Plan.Addresses["Node "+n.Name()]}
	}
	if server == nil || len(x.networks) == 0 {
		return false
	}
	if c.doubters[x] == nil {
		c.doubters[x] = c.doubter(x.networks)
	}
	return c.doubters[x](server, d.at.Addr())
}

// isServiceNetwork reports whether a prefix has only addresses of Services, which policies never see.
func (c *cluster) isServiceNetwork(p netip.Prefix) bool {
	return slices.ContainsFunc(c.world.Options().ServiceCIDRs, func(s netip.Prefix) bool { return within(p, s) }) ||
		p.IsSingleIP() && slices.Contains(c.Plan.APIServerIPs, p.Addr())
}

const addNodes = "To settle this, add your Nodes to the input, or read them with --context"

// madeUp is the doubt about an address that egress rules match by their networks.
func (c *cluster) madeUp(d destination, server *pod) *cause {
	switch {
	case d.anywhere:
		return because(Unknown, "An egress rule names networks or nodes, and the input does not say where the API "+
			"server is. To settle this, add its address to the input: kubectl get endpointslices kubernetes -o yaml")
	case server == nil:
		return because(Unknown, "An egress rule names networks, and the simulation has made up the addresses of "+
			"nodes. %s", addNodes)
	}
	return because(Unknown, "An egress rule names networks, and the simulation has made up the addresses of Pods. %s",
		addNodes)
}

// madeUpSources is the doubt about the addresses that an ingress rule matches by its networks.
func (c *cluster) madeUpSources(r *rule) *cause {
	return because(Unknown, "%s admits clients by an ipBlock (%s), and the simulation has made up the addresses of "+
		"Pods or nodes. %s", r.of.id, r.networks[0].cidr, addNodes)
}

// findForeign notes at each Pod the policies of other network plugins that may apply to it.
func (c *cluster) findForeign() {
	c.underForeign = nil
	c.byOwnForeign = ofClients(Unknown, "A policy of another network plugin applies to the client, and may allow or "+
		"deny this", func(p *pod) *cause { return c.byForeign(p, egress) })
	if c.Plan == nil {
		return
	}
	for i := range c.Plan.Foreign {
		f := &c.Plan.Foreign[i]
		for _, p := range c.everyPod {
			if p.kind.hostNetwork || !f.MaySelect(p.Namespace, c.namespaces[p.Namespace], p.Labels) {
				continue
			}
			if f.Ingress {
				p.foreign[ingress] = append(p.foreign[ingress], f)
			}
			if f.Egress {
				p.foreign[egress] = append(p.foreign[egress], f)
				c.underForeign.add(p.index)
			}
		}
	}
}

// byForeign is the doubt that the policies of other network plugins raise about a Pod, or nil.
func (c *cluster) byForeign(p *pod, d direction) *cause {
	if p == nil || len(p.foreign[d]) == 0 {
		return nil
	}
	if p.doubts[d] == nil {
		var ids []string
		for _, f := range p.foreign[d] {
			ids = append(ids, f.ID)
		}
		why := because(Unknown, "%s may allow or deny this, and only another network plugin enforces it", some(ids))
		why.policies, p.doubts[d] = ids, why
	}
	return p.doubts[d]
}

// doubtOf returns what puts the verdict of a connection in doubt, or nil. The client is nil if it is no Pod. A
// connection that one direction denies for certain is in no doubt.
func (c *cluster) doubtOf(from *pod, f sim.Flow, d destination, b sim.Branch) *cause {
	a, server := c.accessTo(d), c.podAt[d.at.Addr()]
	if from == server && from != nil {
		return nil
	}
	doubt := func(in direction) *cause {
		switch {
		case in == egress && from == nil:
			return nil
		case from != nil && a.doubted[in].has(from.index):
			return a.doubts[in]
		case in == egress && c.underForeign.has(from.index):
			return c.byOwnForeign
		case in == egress:
			return nil
		}
		seen := b.Source
		if b.Denied != nil {
			seen = b.Denied.From
		}
		// A node has sent it, or has put its own address in the place of the client's.
		if a.fromNodes != nil && (from == nil && seen != c.sourceOf(f) || f.From.Pod == "" && f.From.Ext == nil) {
			return a.fromNodes
		}
		return c.byForeign(server, ingress)
	}
	switch {
	case b.Denied != nil && b.Denied.Direction == netpol.Ingress:
		return doubt(ingress)
	case b.Denied != nil && server != nil && from != nil && c.underClusterNames.has(from.index):
		return c.byClusterName
	case b.Denied != nil:
		return doubt(egress)
	}
	if why := doubt(ingress); why != nil {
		return why
	}
	return doubt(egress)
}

// byProxy is the doubt about a client outside whose address the simulated agent has kept, where kube-proxy would put
// that of the node in its place, if policies treat the two differently. Otherwise it is nil.
func (c *cluster) byProxy(a attempt, d destination, server *pod) *cause {
	seen := a.Source
	if a.Denied != nil {
		seen = a.Denied.From
	}
	if !a.proxied || c.Plan == nil || server == nil || seen != c.sourceOf(a.flow) || !c.accessTo(d).byAddress {
		return nil
	}
	node, admitted := c.world.Node(server.node), false
	for _, network := range node.PodCIDRs() {
		for _, guard := range server.guards {
			admitted = admitted || slices.ContainsFunc(guard.rules[ingress], func(r *rule) bool {
				return r.at(d.at.Port(), d.protocol, server) && network.Addr().Is6() == seen.Is6() &&
					r.networks.contains(network.Addr().Next())
			})
		}
	}
	if admitted == (a.why == nil) {
		return nil
	}
	return because(Unknown, "The Pods of %s admit clients by their addresses, but kube-proxy hides the address of a "+
		"client outside the cluster. To keep it, set externalTrafficPolicy: Local on the Service", server.of.id)
}

// Doubt says why a real cluster may give another verdict for one connection than the simulation of a plan does. It
// returns "" if there is no such reason.
func Doubt(live *scenarios.Live, p *plan.Plan, f sim.Flow) string {
	c, o := newCluster(live, Options{Plan: p}), &outcome{}
	if c.asked = (&asked{}); c.policies == nil && p.Foreign == nil {
		return ""
	}
	from := c.pods[f.From.Pod]
	for _, b := range c.dial(f) {
		if why := c.blocked(b); why != nil || b.Verdict == sim.OK {
			c.record(o, attempt{from: from, flow: f, protocol: netpol.Protocol(f.Proto), Branch: b, why: why})
		}
	}
	if !o.doubtful() {
		return ""
	}
	if why := o.doubts[0]; why.of != nil {
		return why.of(from).text()
	}
	return o.doubts[0].text()
}

func (c *cluster) sourceOf(f sim.Flow) netip.Addr {
	if f.Bind.IsValid() {
		return f.Bind
	}
	return f.From.Addr(f.To.Is6())
}

// placement says what decides the node of a Pod.
type placement int

const (
	placed    placement = iota // the input names its node
	onEach                     // it is of a DaemonSet
	attracted                  // it asks to be near other Pods
	chosen                     // it asks for some nodes
	floating                   // the simulated scheduler has chosen freely
)

func (c *cluster) placementOf(p *pod) placement {
	if c.Plan == nil || p.Pod == nil || c.Plan.Placed["Pod "+p.name] || c.Plan.Placed[p.object()] {
		return placed
	}
	switch a := p.Spec.Affinity; {
	case strings.HasPrefix(p.object(), string(kube.KindDaemonSet)+" "):
		return onEach
	case a != nil && a.PodAffinity != nil && len(a.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution) > 0:
		return attracted
	case a != nil && a.NodeAffinity != nil && a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution != nil:
		return chosen
	}
	for label := range p.Spec.NodeSelector {
		if label != corev1.LabelOSStable && label != corev1.LabelArchStable {
			return chosen
		}
	}
	return floating
}

// takesPods reports whether the scheduler may put any Pod on a node.
func takesPods(n *corev1.Node) bool {
	return !n.Spec.Unschedulable && !slices.ContainsFunc(n.Spec.Taints,
		func(t corev1.Taint) bool { return t.Effect != corev1.TaintEffectPreferNoSchedule })
}

// byLuck returns the clients for which it is mere luck whether their node has an endpoint of a Service port, and the
// doubt that follows under the policy Local.
func (c *cluster) byLuck(sp *servicePort) (clients set, doubt *cause) {
	if c.Plan == nil || len(sp.pods) == 0 || len(c.open) < 2 {
		return nil, nil
	}
	is := func(how placement) bool {
		return slices.ContainsFunc(sp.pods, func(p *pod) bool { return p.placement == how })
	}
	if is(attracted) || !is(floating) && !slices.ContainsFunc(c.open, func(n string) bool { return !sp.on[n] }) {
		return nil, nil
	}
	for _, p := range c.senders {
		if p.placement == floating || p.placement == placed && is(floating) {
			clients.add(p.index)
		}
	}
	var endpoints set
	for _, p := range sp.pods {
		endpoints.add(p.index)
	}
	return clients.without(endpoints), because(Unknown, "%s has internalTrafficPolicy: Local, so it answers only on "+
		"nodes that have one of its Pods. Nothing in the input puts the client on such a node", sp.id)
}
