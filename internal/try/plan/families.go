package plan

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// chooseFamilies returns the IP families of the simulated cluster, and sets the scenario's option "ip" to match. It
// removes the nodes' addresses of any other family.
func (p *Plan) chooseFamilies() []int {
	families := p.familiesOfCluster()
	if families == nil {
		families = p.familiesOfManifests()
	}
	if len(families) == 2 {
		p.options = append(p.options, lang.Setting{Key: "ip", Value: "dual"})
		return families
	}
	unused := v6
	if families[0] == v6 {
		p.options = append(p.options, lang.Setting{Key: "ip", Value: "v6"})
		unused = v4
	}
	for _, n := range p.nodes {
		n.addresses[unused] = netip.Addr{}
	}
	return families
}

// familiesOfCluster returns the IP families in which a running cluster has Pod CIDRs, Pods or ClusterIPs. A pool or a
// policy of another family does not add that family. The result is nil unless the input has Nodes from a cluster, and
// shows the addresses of Pods.
func (p *Plan) familiesOfCluster() (families []int) {
	if !slices.ContainsFunc(p.nodes, func(n *node) bool { return n.object != nil && n.object.Live }) {
		return nil
	}
	var has [2]bool
	for _, n := range p.nodes {
		for family, network := range n.podCIDRs {
			has[family] = has[family] || network.IsValid()
		}
		for _, pod := range n.pods {
			for _, a := range podAddresses(pod) {
				has[policy.Family(a)] = true
			}
		}
	}
	if !has[v4] && !has[v6] {
		return nil
	}
	for _, o := range p.kept {
		for _, a := range clusterIPs(o) {
			has[policy.Family(a)] = has[policy.Family(a)] || o.Live
		}
	}
	return slices.DeleteFunc([]int{v4, v6}, func(family int) bool { return !has[family] })
}

// familiesOfManifests returns the IP families that the input needs. The first matching rule applies:
//   - IPv6 only, if no node has IPv4, and either a node has IPv6 or the agents' settings have only IPv6 networks.
//   - Dual-stack, if the agents' settings, a Pod CIDR or an object such as a Service uses IPv6.
//   - IPv4 only.
func (p *Plan) familiesOfManifests() []int {
	has := func(family int) bool {
		return slices.ContainsFunc(p.nodes,
			func(n *node) bool { return n.addresses[family].IsValid() || n.podCIDRs[family].IsValid() })
	}
	onlyV6Configured := p.configuredFamilies[v6] && !p.configuredFamilies[v4]
	switch {
	case !has(v4) && (has(v6) || onlyV6Configured):
		return []int{v6}
	case p.configuredFamilies[v6],
		slices.ContainsFunc(p.nodes, func(n *node) bool { return n.podCIDRs[v6].IsValid() }),
		slices.ContainsFunc(p.kept, func(o *untyped.Object) bool {
			return o.Pod() == nil && !o.Is(kube.KindNode) && usesIPv6(o.Fields["spec"])
		}):
		return []int{v4, v6}
	}
	return []int{v4}
}

// usesIPv6 reports whether a decoded JSON value contains, at any depth, an IPv6 address or CIDR, or the string "IPv6"
// or "RequireDualStack".
func usesIPv6(part any) bool {
	switch v := part.(type) {
	case map[string]any:
		return slices.ContainsFunc(slices.Collect(maps.Values(v)), usesIPv6)
	case []any:
		return slices.ContainsFunc(v, usesIPv6)
	case string:
		text, _, _ := strings.Cut(v, "/")
		isAddress := strings.Contains(text, ":") && len(parseAddrs(text)) > 0
		return isAddress || v == string(corev1.IPv6Protocol) ||
			v == string(corev1.IPFamilyPolicyRequireDualStack)
	}
	return false
}
