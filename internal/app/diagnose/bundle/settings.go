package bundle

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/internal/agent/settings"
	"towtank/internal/lib/escape"
	"towtank/internal/lib/modes"
	"towtank/scenarios/lang"
)

// configFromConfigMap returns the agent configuration from the bundle's copy of the ConfigMap, or nil if that is
// missing or invalid. It is the fallback for a cluster in which no node could be read.
func (b *Bundle) configFromConfigMap() *config.Config {
	var file settings.Settings
	settings.Preset(b.settings, &file)
	if b.settings == nil || yaml.Unmarshal(b.settings, &file) != nil { // a later release may have more settings
		return nil
	}
	c, err := file.Config()
	if err != nil {
		return nil
	}
	c.NetworkPolicy = cmp.Or(c.NetworkPolicy, config.PolicyOff)
	c.Defaults()
	if c.ValidateSettings() != nil {
		return nil
	}
	return c
}

// scenarioSettings converts an agent's configuration to the settings of a simulator scenario, omitting default values.
// The second result has a message for each feature that the simulation only approximates, such as WireGuard or
// kube-proxy.
func scenarioSettings(c *config.Config) (list []lang.Setting, assumed []string) {
	set := func(key, value, defaultValue string) {
		if value != defaultValue && value != "" {
			list = append(list, lang.Setting{Key: key, Value: value})
		}
	}
	set("traffic", string(c.Traffic), string(config.Encap))
	set("tunnel", c.Tunnel, modes.TunnelGeneve)
	set("networkPolicy", cmp.Or(c.NetworkPolicy, config.PolicyOff), config.PolicyEnforce)
	set("membership", c.Membership, config.MembershipLocal)
	set("loadBalancerMode", c.LoadBalancerMode, modes.LoadBalancerNAT)
	set("proxyLoadBalancerIPs", fmt.Sprint(c.ProxyLoadBalancerIPs), "true")
	set("maxEgressIPsPerNode", fmt.Sprint(c.MaxEgressIPsPerNode), "255")
	set("failback", fmt.Sprint(!c.NoFailback), "true")
	set("strictEgress", fmt.Sprint(c.StrictEgress), "false")
	set("fastPath", fmt.Sprint(c.FastPath), "false")
	set("untrackedGossip", fmt.Sprint(c.UntrackedGossip), "false")
	set("exceptCIDRs", joinPrefixes(c.ExceptCIDRs), "")
	set("nodePortAddresses", joinPrefixes(c.NodePortAddresses), "")
	set("noSNAT", fmt.Sprint(c.NoSNAT), "false")
	if c.TransportInterface != "" {
		assumed = append(assumed, "nodes reach each other at their InternalIPs: transportInterface is not simulated")
	}
	if c.Encrypts() {
		assumed = append(assumed, "WireGuard carries the tunnels between all nodes: encryption is not simulated")
	}
	set("resolvers", strings.Join(c.TrustedResolvers(), ","), config.DefaultResolver)
	set("minDomainTTL", c.ShortestDomainTTL().String(), config.DefaultMinDomainTTL.String())
	set("resolveNames", fmt.Sprint(c.ResolveNames), "false")
	if !c.ProxyAll {
		assumed = append(assumed, "kube-proxy serves node ports and external IPs as the agent does with proxyAll")
	}
	if len(c.SkipServices) > 0 {
		assumed = append(assumed,
			escape.Line("kube-proxy serves "+strings.Join(c.SkipServices, ", ")+" as the agent would"))
	}
	return list, assumed
}

func joinPrefixes(list []netip.Prefix) string {
	var texts []string
	for _, p := range list {
		texts = append(texts, p.String())
	}
	return strings.Join(texts, ",")
}

// hiddenNodeWarnings returns a warning if a Node has an address inside the Service CIDRs of the agent configuration c,
// and nil otherwise. It reports only the first such Node by name. Real Pods cannot reach such a Node, but the
// simulation does not reproduce this problem.
func hiddenNodeWarnings(cluster *apiObjects, c *config.Config) (out []string) {
	for _, name := range slices.Sorted(maps.Keys(cluster.Nodes)) {
		for _, a := range cluster.Nodes[name].Status.Addresses {
			ip, _ := netip.ParseAddr(a.Address)
			if i := slices.IndexFunc(c.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) }); i >= 0 {
				return []string{escape.Line(fmt.Sprintf("the agents' serviceCIDRs have %s, in which Node %s is: "+
					"Pods do not reach it (not simulated)", c.ServiceCIDRs[i], name))}
			}
		}
	}
	return nil
}
