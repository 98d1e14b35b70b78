package bundle

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/lib/escape"
)

// agentSettings returns the settings of the cluster's agents, or nil if the bundle does not have them. The argument is
// the configuration of a running agent, or nil if no node was read. It takes precedence over the ConfigMap, which may
// have been edited since the agent started.
//
// The second result lists the keys of the ConfigMap that this release cannot read.
func (b *Bundle) agentSettings(running *config.Config) (file *settings.File, ignored []string) {
	file, ignored = settings.ParseLenient(b.settings)
	if running == nil {
		if b.settings == nil || yaml.Unmarshal(b.settings, new(map[string]any)) != nil {
			return nil, nil
		}
		return file, ignored
	}
	configured := file.Settings
	file.Settings = running.Settings
	if running.MemberTimeout == 0 { // agents up to 0.8 do not report these settings
		file.MemberTimeout = configured.MemberTimeout
		file.MemberRejoin = configured.MemberRejoin
		file.AgentGrace = configured.AgentGrace
		file.WatchByNamespace = configured.WatchByNamespace
		file.TuneConntrack = configured.TuneConntrack
		file.HardwareOffload = configured.HardwareOffload
	}
	settings.FillDefaults(&file.Settings)

	// An agent fills in the Service CIDRs and the MTU if the settings omit them.
	file.ServiceCIDRs = configured.ServiceCIDRs
	computed := *running
	computed.MTU = 0
	computed.Defaults()
	if running.MTU == computed.MTU {
		file.MTU = 0
	}
	return file, ignored
}

// hiddenNodeWarnings returns a warning if a Node has an address inside the agents' Service CIDRs,
// and nil otherwise. It reports only the first such Node by name. Real Pods cannot reach such a Node, but the
// simulation does not reproduce this problem.
func hiddenNodeWarnings(cluster *apiObjects, serviceCIDRs []netip.Prefix) (out []string) {
	for _, name := range slices.Sorted(maps.Keys(cluster.Nodes)) {
		for _, a := range cluster.Nodes[name].Status.Addresses {
			ip, _ := netip.ParseAddr(a.Address)
			if i := slices.IndexFunc(serviceCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) }); i >= 0 {
				return []string{escape.Line(fmt.Sprintf("the agents' serviceCIDRs have %s, in which Node %s is: "+
					"Pods do not reach it (not simulated)", serviceCIDRs[i], name))}
			}
		}
	}
	return nil
}
