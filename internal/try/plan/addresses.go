package plan

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/finding"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// The families of addresses, as indexes.
const (
	v4 = iota
	v6
)

// Where the simulator's own addresses begin: those of nodes, of hosts outside, and the Pod networks.
var (
	firstNode    = [2]netip.Addr{netip.MustParseAddr("172.18.0.11"), netip.MustParseAddr("fd00:18::11")}
	firstOutside = [2]netip.Addr{netip.MustParseAddr("172.18.0.101"), netip.MustParseAddr("fd00:18::101")}
	firstNetwork = [2]netip.Prefix{netip.MustParsePrefix("10.10.1.0/24"), netip.MustParsePrefix("fd00:10:1::/64")}
)

// plainNodes is how many nodes get the same addresses in a scenario that does not name them.
var plainNodes = [2]int{89, 9}

// span is the addresses from one to another.
type span struct{ first, last netip.Addr }

func spanOf(p netip.Prefix) span {
	b := p.Masked().Addr().AsSlice()
	for i := p.Bits(); i < 8*len(b); i++ {
		b[i/8] |= 1 << (7 - i%8)
	}
	last, _ := netip.AddrFromSlice(b) // b is an address
	return span{p.Masked().Addr(), last}
}

// cover returns the smallest network that has a span.
func (s span) cover() netip.Prefix {
	p := netip.PrefixFrom(s.first, s.first.BitLen())
	for p.Bits() > 0 && !p.Contains(s.last) {
		p = netip.PrefixFrom(s.first, p.Bits()-1)
	}
	return p.Masked()
}

// spans are addresses that are in use.
type spans []span

// overlap returns the last address of a span that overlaps a network; invalid if none does.
func (list spans) overlap(p netip.Prefix) netip.Addr {
	want := spanOf(p)
	for _, s := range list {
		if s.first.Compare(want.last) <= 0 && want.first.Compare(s.last) <= 0 {
			return s.last
		}
	}
	return netip.Addr{}
}

// take returns the first free network of the size of this one, from it on, and uses it.
func (list *spans) take(p netip.Prefix) netip.Prefix {
	for end := list.overlap(p); end.IsValid(); end = list.overlap(p) {
		next := spanOf(netip.PrefixFrom(end, p.Bits())).last.Next()
		if !next.IsValid() {
			break
		}
		p = netip.PrefixFrom(next, p.Bits())
	}
	*list = append(*list, spanOf(p))
	return p
}

// parse returns those of some texts that are addresses.
func parse(texts ...string) (out []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil && a.Zone() == "" && !a.Is4In6() {
			out = append(out, a)
		}
	}
	return out
}

// each returns a field of each map.
func each(list []Fields, field string) (out []string) {
	for _, f := range list {
		out = append(out, f.Text(field))
	}
	return out
}

// address lays out the networks. What the manifests say stays; what they leave open is where it is in no one's way.
func (p *Plan) address() {
	machines := p.givenAddresses()
	for _, n := range p.nodes {
		n.givenNetwork = n.networks[v4].IsValid() || n.networks[v6].IsValid()
	}
	families := p.families()
	pools := p.poolRanges(kube.KindExternalIPPool)
	used := slices.Concat(machines, pools, p.poolRanges(kube.KindIPPool))
	used = append(used, p.serviceNetworks(families, used, p.otherAddresses())...)
	used = append(used, p.otherAddresses()...)
	own := len(machines) > 0 || slices.ContainsFunc(p.nodes, func(n *node) bool {
		return n.object != nil ||
			len(n.labels) > 0
	})
	p.outside.Name = "ext"
	for slices.ContainsFunc(p.nodes, func(n *node) bool { return n.name == p.outside.Name }) {
		p.outside.Name += "-host"
	}
	var outside []netip.Addr
	for _, family := range families {
		next := firstNode[family]
		network := firstNetwork[family]
		if i := slices.IndexFunc(p.nodes, func(n *node) bool { return n.addresses[family].IsValid() }); i >= 0 {
			next = p.nodes[i].addresses[family]
		}
		host := firstOutside[family]
		if subnet := sim.Subnet(next); !subnet.Contains(host) {
			host = subnet.Addr()
			for range 101 {
				host = host.Next()
			}
		}
		host = used.take(policy.Host(host)).Addr()
		outside = append(outside, host)
		if host != firstOutside[family] {
			own = true
		}
		for i, n := range p.nodes {
			if !n.addresses[family].IsValid() {
				n.addresses[family] = used.take(policy.Host(next)).Addr()
				own = own || n.addresses[family] != next || i >= plainNodes[family]
				next = n.addresses[family].Next()
			}
			if !n.networks[family].IsValid() {
				n.networks[family] = used.take(network)
				own = own || n.networks[family] != network
				network = netip.PrefixFrom(spanOf(n.networks[family]).last.Next(), network.Bits())
			}
		}
	}
	p.used = used
	p.outsideIPs = outside
	if own {
		p.outside.IPs = outside
		for _, n := range p.nodes {
			p.keepPodAddresses(n)
			p.describe(n)
		}
	}
	p.poolNetworks(outside)
	p.nodePorts()
}

// givenAddresses gives nodes the addresses and Pod networks that their objects have or their Pods show, and returns
// them.
func (p *Plan) givenAddresses() (used spans) {
	for _, n := range p.nodes {
		var texts []string
		if n.object != nil {
			for _, a := range n.object.Maps("status", "addresses") {
				if a.Text("type") == string(corev1.NodeInternalIP) {
					texts = append(texts, a.Text("address"))
				}
			}
			for i, text := range append(n.object.Texts("spec", "podCIDRs"), n.object.Text("spec", "podCIDR")) {
				network, err := netip.ParsePrefix(text)
				if err != nil && text != "" {
					p.refuse(n.object, fmt.Sprintf("spec.podCIDRs[%d]", i),
						"found %q, allowed: a network as 10.10.1.0/24", text)
				}
				if family := policy.Family(network.Addr()); err == nil && !n.networks[family].IsValid() {
					n.networks[family], used = network.Masked(), append(used, spanOf(network))
				}
			}
		}
		for _, pod := range n.pods {
			texts = append(append(texts, pod.Text("status", "hostIP")), each(pod.Maps("status", "hostIPs"), "ip")...)
		}
		for _, a := range parse(texts...) {
			isFree := a.IsGlobalUnicast() && !used.overlap(policy.Host(a)).IsValid()
			if isFree && !n.addresses[policy.Family(a)].IsValid() {
				n.addresses[policy.Family(a)], used = a, append(used, span{a, a})
			}
		}
	}
	others := slices.Concat(p.poolRanges(kube.KindIPPool), p.poolRanges(kube.KindExternalIPPool))
	for _, n := range p.nodes {
		var seen [2][]netip.Prefix
		for _, pod := range n.pods {
			for _, a := range podAddresses(pod) {
				seen[policy.Family(a)] = append(seen[policy.Family(a)], netip.PrefixFrom(a,
					firstNetwork[policy.Family(a)].Bits()).Masked())
			}
		}
		for family, list := range seen {
			list = slices.Compact(list)
			if len(list) == 1 && !n.networks[family].IsValid() &&
				!used.overlap(list[0]).IsValid() && !others.overlap(list[0]).IsValid() {
				n.networks[family], used = list[0], append(used, spanOf(list[0]))
			}
		}
	}
	return used
}

// podAddresses returns those that a Pod with a network of its own had.
func podAddresses(pod *object) []netip.Addr {
	if pod.Map("spec")["hostNetwork"] == true {
		return nil
	}
	list := parse(append([]string{pod.Text("status", "podIP")}, each(pod.Maps("status", "podIPs"), "ip")...)...)
	return slices.DeleteFunc(slices.Compact(list), func(a netip.Addr) bool { return !a.IsGlobalUnicast() })
}

// keepPodAddresses has the Pods of a node ask for the addresses that they had: endpoints may name them.
func (p *Plan) keepPodAddresses(n *node) {
	given := map[netip.Addr]bool{}
	for _, pod := range n.pods {
		var texts []string
		for _, a := range podAddresses(pod) {
			if all := n.networks[policy.Family(a)]; all.Contains(a) && !given[a] && a.Compare(all.Addr().Next()) > 0 &&
				a != spanOf(all).last && n.addresses[policy.Family(a)].IsValid() {
				texts = append(texts, a.String())
				given[a] = true
			}
		}
		if len(texts) > 0 {
			pod.make("metadata", "annotations")[kubelet.AddressesAnnotation] = strings.Join(texts, ",")
		}
	}
}

// families returns those of the cluster: IPv6 too if anything has it or asks for it, and alone if the nodes have
// nothing else.
func (p *Plan) families() []int {
	has := func(family int) bool {
		return slices.ContainsFunc(p.nodes,
			func(n *node) bool { return n.addresses[family].IsValid() || n.networks[family].IsValid() })
	}
	switch {
	case !has(v4) && (has(v6) || (p.familiesOfSettings[v6] && !p.familiesOfSettings[v4])):
		p.options = append(p.options, lang.Setting{Key: "ip", Value: "v6"})
		return []int{v6}
	case p.familiesOfSettings[v6],
		slices.ContainsFunc(p.nodes, func(n *node) bool { return n.networks[v6].IsValid() }),
		slices.ContainsFunc(p.kept, func(o *object) bool {
			return o.pod() == nil && !o.is(kube.KindNode) && namesIPv6(o.Fields["spec"])
		}):
		p.options = append(p.options, lang.Setting{Key: "ip", Value: "dual"})
		return []int{v4, v6}
	}
	for _, n := range p.nodes {
		n.addresses[v6] = netip.Addr{}
	}
	return []int{v4}
}

// namesIPv6 reports whether a part of an object has an IPv6 address, or asks for one.
func namesIPv6(part any) bool {
	switch v := part.(type) {
	case map[string]any:
		return slices.ContainsFunc(slices.Collect(maps.Values(v)), namesIPv6)
	case []any:
		return slices.ContainsFunc(v, namesIPv6)
	case string:
		text, _, _ := strings.Cut(v, "/")
		return (strings.Contains(text, ":") && len(parse(text)) > 0) || v == string(corev1.IPv6Protocol) ||
			v == string(corev1.IPFamilyPolicyRequireDualStack)
	}
	return false
}

func rangesOf(pool *object) (out spans) {
	for _, r := range pool.Maps("spec", "ipRanges") {
		if network, err := netip.ParsePrefix(r.Text("cidr")); err == nil {
			out = append(out, spanOf(network))
		} else if ends := parse(r.Text("start"), r.Text("end")); len(ends) == 2 && ends[0].Is6() == ends[1].Is6() {
			out = append(out, span{ends[0], ends[1]})
		}
	}
	return out
}

func (p *Plan) poolRanges(kind kube.Kind) (out spans) {
	for _, o := range p.kept {
		if o.is(kind) {
			out = append(out, rangesOf(o)...)
		}
	}
	return out
}

// otherAddresses returns what Services, endpoints and Egresses name.
func (p *Plan) otherAddresses() (out spans) {
	for _, o := range p.kept {
		texts := slices.Concat(o.Texts("spec", "externalIPs"), o.Texts("spec", "egressIPs"),
			each(o.Maps("status", "loadBalancer", "ingress"), "ip"))
		if o.is(kube.KindEgress) {
			texts = append(texts, o.Text("spec", "egressIP"))
		}
		for _, s := range o.Maps("subsets") {
			texts = append(texts, each(s.Maps("addresses"), "ip")...)
		}
		for _, e := range o.Maps("endpoints") {
			texts = append(texts, e.Texts("addresses")...)
		}
		for _, a := range parse(texts...) {
			out = append(out, span{a, a})
		}
	}
	return out
}

// serviceNetworks finds, for each family, a network around the cluster IPs that Services have, apart from what is used.
// If there is none, they get others, apart from what else is named, too.
func (p *Plan) serviceNetworks(families []int, used, named spans) (out spans) {
	var given [2][]netip.Addr
	for _, o := range p.kept {
		for _, a := range clusterIPs(o) {
			given[policy.Family(a)] = append(given[policy.Family(a)], a)
		}
	}
	usual := lang.DefaultOptions().ServiceCIDRs
	var chosen [2]netip.Prefix
	for _, family := range families {
		if len(given[family]) == 0 {
			continue
		}
		all := span{slices.MinFunc(given[family], netip.Addr.Compare), slices.MaxFunc(given[family],
			netip.Addr.Compare)}
		least := span{all.first.Prev(), all.last.Next()}.cover().Bits()
		for _, narrower := range []int{8, 4, 0} {
			network := netip.PrefixFrom(all.first, min(least, usual[family].Bits()+narrower)).Masked()
			if least >= 8 && all.first.IsGlobalUnicast() && !used.overlap(network).IsValid() {
				chosen[family] = network
			}
		}
		if chosen[family].IsValid() {
			continue
		}
		for _, o := range p.kept {
			if len(clusterIPs(o)) > 0 {
				o.Map("spec").without("clusterIP", "clusterIPs")
				p.left[clusterIP]++
			}
		}
	}
	var texts []string
	for _, family := range families {
		if !chosen[family].IsValid() {
			all := slices.Concat(used, named)
			chosen[family] = all.take(usual[family])
		}
		out = append(out, spanOf(chosen[family]))
		if chosen[family] != usual[family] {
			texts = append(texts, chosen[family].String())
		}
	}
	if len(texts) > 0 {
		p.options = append(p.options, lang.Setting{Key: "serviceCIDR", Value: strings.Join(texts, ",")})
	}
	return out
}

func clusterIPs(o *object) []netip.Addr {
	if !o.is(kube.KindService) {
		return nil
	}
	return parse(append(o.Texts("spec", "clusterIPs"), o.Text("spec", "clusterIP"))...)
}

// poolNetworks lets all machines reach the addresses of ExternalIPPools: on the nodes' link, or by way of the pool's
// gateway, if the simulator can have a router there.
func (p *Plan) poolNetworks(outside []netip.Addr) {
	var onLink []string
	for _, o := range p.kept {
		if !o.is(kube.KindExternalIPPool) {
			continue
		}
		info := o.Map("spec", "subnetInfo")
		for _, gateway := range parse(info.Text("gateway")) {
			n := lang.Network{Name: fmt.Sprint("vlan", info.Number("vlan")), VLAN: info.Number("vlan"),
				CIDR: netip.PrefixFrom(gateway, info.Number("prefixLength")).Masked()}
			if n.CIDR.Addr().Next() == gateway && n.VLAN >= 1 && n.VLAN <= 4094 && p.outside.IPs == nil &&
				!n.CIDR.Overlaps(sim.Subnet(firstNode[policy.Family(gateway)])) &&
				slices.ContainsFunc(outside, func(a netip.Addr) bool { return a.Is6() == gateway.Is6() }) &&
				!slices.ContainsFunc(p.networks,
					func(o lang.Network) bool { return o.VLAN == n.VLAN || o.CIDR.Overlaps(n.CIDR) }) {
				p.networks = append(p.networks, n)
			}
		}
		for _, r := range rangesOf(o) {
			if info == nil && slices.ContainsFunc(outside, func(a netip.Addr) bool {
				return a.Is6() == r.first.Is6() && !(sim.Subnet(a).Contains(r.first) && sim.Subnet(a).Contains(r.last))
			}) {
				onLink = append(onLink, r.cover().String())
				p.assume("the addresses of %s are on the nodes' link, though not in their subnet", o.id())
			}
		}
	}
	if len(onLink) > 0 {
		p.options = append(p.options, lang.Setting{Key: "onLink", Value: strings.Join(onLink, ",")})
	}
}

// nodePorts widens the range of node ports if a Service has one outside the usual range.
func (p *Plan) nodePorts() {
	const usualFirst, usualLast = 30000, 32767
	first := usualFirst
	last := usualLast
	for _, o := range p.kept {
		for _, n := range nodePortsOf(o) {
			if n < 1 || n > 65535 {
				continue // the API says so
			}
			first = min(first, n)
			last = max(last, n)
			if !o.live && (n < usualFirst || n > usualLast) {
				p.warn(finding.UnusualNodePort, o, "spec.ports", "%s has the node port %d, and most API servers "+
					"accept only %d-%d", o.id(), n, usualFirst, usualLast)
			}
		}
	}
	if first != usualFirst || last != usualLast {
		p.options = append(p.options, lang.Setting{Key: "nodePortRange", Value: fmt.Sprint(first, "-", last)})
	}
}

func nodePortsOf(o *object) (out []int) {
	for _, port := range append(o.Maps("spec", "ports"), o.Map("spec")) {
		if n := cmp.Or(port.Number("nodePort"), port.Number("healthCheckNodePort")); n != 0 && o.is(kube.KindService) {
			out = append(out, n)
		}
	}
	return out
}
