package plan

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// The IP families, as array indexes.
const (
	v4 = iota
	v6
)

// These are the default addresses, by IP family, of the simulator's first node, its first host outside the cluster, and
// its first Pod CIDR.
var (
	firstNodeIP     = [2]netip.Addr{netip.MustParseAddr("172.18.0.11"), netip.MustParseAddr("fd00:18::11")}
	firstExternalIP = [2]netip.Addr{netip.MustParseAddr("172.18.0.101"), netip.MustParseAddr("fd00:18::101")}
	firstPodCIDR    = [2]netip.Prefix{netip.MustParsePrefix("10.10.1.0/24"), netip.MustParsePrefix("fd00:10:1::/64")}
)

// maxDefaultNodes is the largest number of nodes, by IP family, that the simulator numbers consecutively from
// firstNodeIP by default. With more nodes, the generated scenario lists the nodes' addresses explicitly.
var maxDefaultNodes = [2]int{89, 9}

// addrRange is an inclusive range of IP addresses.
type addrRange struct{ first, last netip.Addr }

func rangeOfPrefix(p netip.Prefix) addrRange {
	b := p.Masked().Addr().AsSlice()
	for i := p.Bits(); i < 8*len(b); i++ {
		b[i/8] |= 1 << (7 - i%8)
	}
	last, _ := netip.AddrFromSlice(b) // b is an address
	return addrRange{p.Masked().Addr(), last}
}

// coveringPrefix returns the smallest prefix that contains the whole range.
func (s addrRange) coveringPrefix() netip.Prefix {
	p := netip.PrefixFrom(s.first, s.first.BitLen())
	for p.Bits() > 0 && !p.Contains(s.last) {
		p = netip.PrefixFrom(s.first, p.Bits()-1)
	}
	return p.Masked()
}

// addrRanges is a list of address ranges, usually those that are in use.
type addrRanges []addrRange

// covers reports whether the ranges of the list together contain all of inner.
func (list addrRanges) covers(inner addrRange) bool {
	hasFirst := func(r addrRange) bool { return !inner.first.Less(r.first) && !r.last.Less(inner.first) }
	i := slices.IndexFunc(list, hasFirst)
	if i < 0 {
		return false
	}
	end := list[i].last
	return !end.Less(inner.last) || list.covers(addrRange{end.Next(), inner.last})
}

// overlapEnd finds the first range in the list that overlaps the prefix p, and returns the last address of that range.
// It returns an invalid address if no range overlaps.
func (list addrRanges) overlapEnd(p netip.Prefix) netip.Addr {
	want := rangeOfPrefix(p)
	for _, s := range list {
		if s.first.Compare(want.last) <= 0 && want.first.Compare(s.last) <= 0 {
			return s.last
		}
	}
	return netip.Addr{}
}

// allocate returns the first prefix that overlaps no range in the list, and adds that prefix to the list. The search
// starts at the prefix p, and moves upwards through prefixes of the same length.
func (list *addrRanges) allocate(p netip.Prefix) netip.Prefix {
	for end := list.overlapEnd(p); end.IsValid(); end = list.overlapEnd(p) {
		next := rangeOfPrefix(netip.PrefixFrom(end, p.Bits())).last.Next()
		if !next.IsValid() {
			break
		}
		p = netip.PrefixFrom(next, p.Bits())
	}
	*list = append(*list, rangeOfPrefix(p))
	return p
}

// parseAddrs parses texts as IP addresses. It skips invalid, zoned and IPv4-mapped addresses.
func parseAddrs(texts ...string) (out []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil && a.Zone() == "" && !a.Is4In6() {
			out = append(out, a)
		}
	}
	return out
}

// assignAddresses chooses the node IPs, the Pod CIDRs, the Service CIDRs, and the IPs of the simulated host outside the
// cluster. Where possible, it keeps the addresses that the input specifies. It allocates the missing addresses so that
// they do not conflict.
func (p *Plan) assignAddresses() {
	machines := p.readNodeAddresses()
	for _, n := range p.nodes {
		n.hasGivenPodCIDR = n.podCIDRs[v4].IsValid() || n.podCIDRs[v6].IsValid()
	}
	families := p.chooseFamilies()
	pools := p.poolRanges(kube.KindExternalIPPool)
	used := slices.Concat(machines, pools, p.poolGateways(), p.poolRanges(kube.KindIPPool))
	used = append(used, p.chooseServiceCIDRs(families, used, p.referencedAddresses())...)
	used = append(used, p.referencedAddresses()...)
	needsExplicitAddresses := len(machines) > 0 || p.hasNodeObjects()
	p.externalHost.Name = "ext"
	for slices.ContainsFunc(p.nodes, func(n *node) bool { return n.name == p.externalHost.Name }) {
		p.externalHost.Name += "-host"
	}
	var outside []netip.Addr
	for _, family := range families {
		next := firstNodeIP[family]
		network := firstPodCIDR[family]
		if i := slices.IndexFunc(p.nodes, func(n *node) bool { return n.addresses[family].IsValid() }); i >= 0 {
			next = p.nodes[i].addresses[family]
		}
		host := firstExternalIP[family]
		if subnet := sim.Subnet(next); !subnet.Contains(host) {
			host = subnet.Addr()
			for range 101 {
				host = host.Next()
			}
		}
		host = used.allocate(policy.Host(host)).Addr()
		outside = append(outside, host)
		if host != firstExternalIP[family] {
			needsExplicitAddresses = true
		}
		for i, n := range p.nodes {
			if !n.addresses[family].IsValid() {
				n.addresses[family] = used.allocate(policy.Host(next)).Addr()
				isDefault := n.addresses[family] == next && i < maxDefaultNodes[family]
				needsExplicitAddresses = needsExplicitAddresses || !isDefault
				next = n.addresses[family].Next()
			}
			if !n.podCIDRs[family].IsValid() {
				n.podCIDRs[family] = used.allocate(network)
				needsExplicitAddresses = needsExplicitAddresses || n.podCIDRs[family] != network
				network = netip.PrefixFrom(rangeOfPrefix(n.podCIDRs[family]).last.Next(), network.Bits())
			}
		}
	}
	p.usedAddresses = used
	p.externalHostIPs = outside
	if needsExplicitAddresses || slices.ContainsFunc(p.nodes, func(n *node) bool { return len(n.labels) > 0 }) {
		p.externalHost.IPs = outside
		for _, n := range p.nodes {
			p.keepPodAddresses(n)
			p.writeNodeObject(n)
		}
	}
	p.placeStaticAddresses()
	p.addPoolNetworks(outside)
	p.widenNodePortRange()
}

// readNodeAddresses sets the IPs and Pod CIDRs of each node from its Node object. Missing values are inferred from the
// status of the node's Pods. It returns the address ranges that it assigned.
func (p *Plan) readNodeAddresses() (used addrRanges) {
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
				if family := policy.Family(network.Addr()); err == nil && !n.podCIDRs[family].IsValid() {
					n.podCIDRs[family], used = network.Masked(), append(used, rangeOfPrefix(network))
				}
			}
		}
		for _, pod := range n.pods {
			texts = append(texts, pod.Text("status", "hostIP"))
			texts = append(texts, untyped.FieldOfEach(pod.Maps("status", "hostIPs"), "ip")...)
		}
		for _, a := range parseAddrs(texts...) {
			isFree := a.IsGlobalUnicast() && !used.overlapEnd(policy.Host(a)).IsValid()
			if isFree && !n.addresses[policy.Family(a)].IsValid() {
				n.addresses[policy.Family(a)], used = a, append(used, addrRange{a, a})
			}
		}
	}
	others := slices.Concat(p.poolRanges(kube.KindIPPool), p.poolRanges(kube.KindExternalIPPool))
	for _, n := range p.nodes {
		var seen [2][]netip.Prefix
		for _, pod := range n.pods {
			for _, a := range podAddresses(pod) {
				seen[policy.Family(a)] = append(seen[policy.Family(a)], netip.PrefixFrom(a,
					firstPodCIDR[policy.Family(a)].Bits()).Masked())
			}
		}
		for family, list := range seen {
			list = slices.Compact(list)
			if len(list) == 1 && !n.podCIDRs[family].IsValid() &&
				!used.overlapEnd(list[0]).IsValid() && !others.overlapEnd(list[0]).IsValid() {
				n.podCIDRs[family], used = list[0], append(used, rangeOfPrefix(list[0]))
			}
		}
	}
	return used
}

// podAddresses returns the global unicast IPs in the status of pod, or nil for a hostNetwork Pod.
func podAddresses(pod *untyped.Object) []netip.Addr {
	if pod.Map("spec")["hostNetwork"] == true {
		return nil
	}
	texts := append([]string{pod.Text("status", "podIP")}, untyped.FieldOfEach(pod.Maps("status", "podIPs"), "ip")...)
	list := parseAddrs(texts...)
	return slices.DeleteFunc(slices.Compact(list), func(a netip.Addr) bool { return !a.IsGlobalUnicast() })
}

// keepPodAddresses annotates the Pods on node n so that the simulation gives them the IPs in their status. Endpoints
// may refer to those IPs. It skips an IP that is a duplicate, is reserved, or is outside the node's Pod CIDR.
func (p *Plan) keepPodAddresses(n *node) {
	given := map[netip.Addr]bool{}
	for _, pod := range n.pods {
		var texts []string
		for _, a := range podAddresses(pod) {
			if all := n.podCIDRs[policy.Family(a)]; all.Contains(a) && !given[a] && a.Compare(all.Addr().Next()) > 0 &&
				a != rangeOfPrefix(all).last && n.addresses[policy.Family(a)].IsValid() {
				texts = append(texts, a.String())
				given[a] = true
			}
		}
		if len(texts) > 0 {
			pod.EnsureMap("metadata", "annotations")[kubelet.AddressesAnnotation] = strings.Join(texts, ",")
		}
	}
}

func rangesOf(pool *untyped.Object) (out addrRanges) {
	for _, r := range pool.Maps("spec", "ipRanges") {
		if network, err := netip.ParsePrefix(r.Text("cidr")); err == nil {
			out = append(out, rangeOfPrefix(network))
		} else if ends := parseAddrs(r.Text("start"), r.Text("end")); len(ends) == 2 && ends[0].Is6() == ends[1].Is6() {
			out = append(out, addrRange{ends[0], ends[1]})
		}
	}
	return out
}

func (p *Plan) poolRanges(kind kube.Kind) (out addrRanges) {
	for _, o := range p.kept {
		if o.Is(kind) {
			out = append(out, rangesOf(o)...)
		}
	}
	return out
}

// referencedAddresses returns the external and load balancer IPs of Services, the Egress IPs, and the endpoint
// addresses.
func (p *Plan) referencedAddresses() (out addrRanges) {
	for _, o := range p.kept {
		texts := slices.Concat(o.Texts("spec", "externalIPs"), o.Texts("spec", "egressIPs"),
			untyped.FieldOfEach(o.Maps("status", "loadBalancer", "ingress"), "ip"))
		if o.Is(kube.KindEgress) {
			texts = append(texts, o.Text("spec", "egressIP"))
		}
		for _, s := range o.Maps("subsets") {
			texts = append(texts, untyped.FieldOfEach(s.Maps("addresses"), "ip")...)
		}
		for _, e := range o.Maps("endpoints") {
			texts = append(texts, e.Texts("addresses")...)
		}
		for _, a := range parseAddrs(texts...) {
			out = append(out, addrRange{a, a})
		}
	}
	return out
}

// chooseServiceCIDRs chooses a Service CIDR for each IP family, and returns the address ranges of those CIDRs. A CIDR
// never overlaps usedRanges. If possible, it contains all of the input's ClusterIPs of its family. If no such CIDR is
// found, the ClusterIPs are removed from the Services.
//
// The list referenced has other addresses that the input mentions, such as load balancer IPs. A CIDR avoids them too if
// it need not contain any ClusterIPs.
func (p *Plan) chooseServiceCIDRs(families []int, usedRanges, referenced addrRanges) (out addrRanges) {
	var given [2][]netip.Addr
	for _, o := range p.kept {
		for _, a := range clusterIPs(o) {
			given[policy.Family(a)] = append(given[policy.Family(a)], a)
		}
	}
	defaults := lang.DefaultOptions().ServiceCIDRs
	var chosen [2]netip.Prefix
	for _, family := range families {
		if len(given[family]) == 0 {
			continue
		}
		all := addrRange{slices.MinFunc(given[family], netip.Addr.Compare), slices.MaxFunc(given[family],
			netip.Addr.Compare)}
		least := addrRange{all.first.Prev(), all.last.Next()}.coveringPrefix().Bits()
		for _, narrower := range []int{8, 4, 0} {
			network := netip.PrefixFrom(all.first, min(least, defaults[family].Bits()+narrower)).Masked()
			if least >= 8 && all.first.IsGlobalUnicast() && !usedRanges.overlapEnd(network).IsValid() {
				chosen[family] = network
			}
		}
		if chosen[family].IsValid() {
			continue
		}
		for _, o := range p.kept {
			if len(clusterIPs(o)) > 0 {
				o.Map("spec").Remove("clusterIP", "clusterIPs")
				p.omittedCounts[clusterIP]++
			}
		}
	}
	var texts []string
	for _, family := range families {
		if !chosen[family].IsValid() {
			all := slices.Concat(usedRanges, referenced)
			chosen[family] = all.allocate(defaults[family])
		}
		out = append(out, rangeOfPrefix(chosen[family]))
		if chosen[family] != defaults[family] {
			texts = append(texts, chosen[family].String())
		}
	}
	if len(texts) > 0 {
		p.options = append(p.options, lang.Setting{Key: "serviceCIDR", Value: strings.Join(texts, ",")})
	}
	return out
}

func clusterIPs(o *untyped.Object) []netip.Addr {
	if !o.Is(kube.KindService) {
		return nil
	}
	return parseAddrs(append(o.Texts("spec", "clusterIPs"), o.Text("spec", "clusterIP"))...)
}

// addPoolNetworks configures the simulated network so that the nodes and the host outside the cluster can reach the
// addresses of ExternalIPPools, and static Egress IPs. The argument externalHostIPs has the addresses of that host.
//
// The addresses of a pool without subnetInfo become directly reachable on the nodes' network. A pool with subnetInfo
// gets a router at the pool's gateway.
func (p *Plan) addPoolNetworks(externalHostIPs []netip.Addr) {
	var onLink []string
	for _, static := range p.staticAddresses {
		if !slices.ContainsFunc(externalHostIPs, func(a netip.Addr) bool { return sim.Subnet(a).Contains(static.IP) }) {
			onLink = append(onLink, policy.Host(static.IP).String())
		}
	}
	for _, o := range p.kept {
		if !o.Is(kube.KindExternalIPPool) {
			continue
		}
		info := o.Map("spec", "subnetInfo")
		for _, gateway := range parseAddrs(info.Text("gateway")) {
			p.addGateway(o, netip.PrefixFrom(gateway, info.Number("prefixLength")), info.Number("vlan"))
		}
		if p.Real.Served {
			continue
		}
		for _, r := range rangesOf(o) {
			if info == nil && slices.ContainsFunc(externalHostIPs, func(a netip.Addr) bool {
				return a.Is6() == r.first.Is6() && !(sim.Subnet(a).Contains(r.first) && sim.Subnet(a).Contains(r.last))
			}) {
				onLink = append(onLink, r.coveringPrefix().String())
				p.assume("the addresses of %s are on the nodes' link, though not in their subnet", o.ID())
			}
		}
	}
	for _, network := range p.Real.OnLink {
		onLink = append(onLink, network.String())
	}
	if len(onLink) > 0 {
		p.options = append(p.options, lang.Setting{Key: "onLink", Value: strings.Join(onLink, ",")})
	}
}

// addGateway adds the router with the given address and VLAN for the pool, unless another pool has added it, a node has
// that address, or the cluster lacks its IP family. It ignores invalid values, which the API server reports.
func (p *Plan) addGateway(pool *untyped.Object, address netip.Prefix, vlan int) {
	gateway := address.Addr()
	family := policy.Family(gateway)
	isValid := address.Bits() > 0 && !address.IsSingleIP() && gateway.IsGlobalUnicast() && vlan >= 0 && vlan <= 4094
	hasFamily := slices.ContainsFunc(p.externalHostIPs, func(a netip.Addr) bool { return policy.Family(a) == family })
	isNode := slices.ContainsFunc(p.nodes, func(n *node) bool { return n.addresses[family] == gateway })
	isSameRouter := func(n lang.Network) bool { return n.Gateway == gateway && n.VLAN == vlan }
	if !isValid || !hasFamily || isNode || slices.ContainsFunc(p.networks, isSameRouter) {
		return
	}
	name := fmt.Sprint("router", len(p.networks)+1)
	for p.hasNode(name) {
		name += "-net"
	}
	p.networks = append(p.networks, lang.Network{Name: name, CIDR: address.Masked(), VLAN: vlan, Gateway: gateway})
	p.assume("%s, the gateway of %s, answers the pool's nodes and reaches every outside host", gateway, pool.ID())
}

// poolGateways returns the addresses of the gateways in the subnetInfo of ExternalIPPools.
func (p *Plan) poolGateways() (out addrRanges) {
	for _, o := range p.kept {
		for _, a := range parseAddrs(o.Text("spec", "subnetInfo", "gateway")) {
			if o.Is(kube.KindExternalIPPool) {
				out = append(out, addrRange{a, a})
			}
		}
	}
	return out
}

// widenNodePortRange widens the node port range if a Service has a node port outside the default range.
func (p *Plan) widenNodePortRange() {
	const usualFirst, usualLast = 30000, 32767
	first := usualFirst
	last := usualLast
	for _, o := range p.kept {
		for _, n := range nodePortsOf(o) {
			if n < 1 || n > 65535 {
				continue // the API server reports it
			}
			first = min(first, n)
			last = max(last, n)
			if !o.Live && (n < usualFirst || n > usualLast) {
				p.warn(finding.UnusualNodePort, o, "spec.ports", "%s has the node port %d, and most API servers "+
					"accept only %d-%d", o.ID(), n, usualFirst, usualLast)
			}
		}
	}
	if first != usualFirst || last != usualLast {
		p.options = append(p.options, lang.Setting{Key: "nodePortRange", Value: fmt.Sprint(first, "-", last)})
	}
}

func nodePortsOf(o *untyped.Object) (out []int) {
	for _, port := range append(o.Maps("spec", "ports"), o.Map("spec")) {
		if n := cmp.Or(port.Number("nodePort"), port.Number("healthCheckNodePort")); n != 0 && o.Is(kube.KindService) {
			out = append(out, n)
		}
	}
	return out
}
