package history

import (
	"net/netip"
	"slices"

	"towtank/datapath/host"
	"towtank/sim"
)

// CardsFor returns the devices of node n whose subnet contains the address ip. If several subnets do, the longest
// prefix wins. Addresses that the agent has added do not count. If the address's pool has subnetInfo, a device other
// than the uplink counts only if its prefix is at least as long as the pool's.
func CardsFor(n *sim.Node, ip netip.Addr) (links []string) {
	longest := 0
	for _, link := range n.Netns().Links() {
		if link.Name() == "lo" || link.Name() == "kube-ipvs0" {
			continue
		}
		for _, p := range link.Addresses() {
			if !p.Contains(ip) || p.IsSingleIP() || p.Bits() < longest || AgentConfigured(n, p.Addr()) {
				continue
			}
			if link.Name() != sim.Uplink && p.Bits() < PoolPrefixLength(n.Told().Pools, ip) {
				continue
			}
			if p.Bits() > longest {
				longest, links = p.Bits(), nil
			}
			links = append(links, link.Name())
		}
	}
	return links
}

// BelongsOnSecondCard reports whether the agent of node n must put the pool address ip on another card than the uplink.
func BelongsOnSecondCard(n *sim.Node, ip netip.Addr) bool {
	cards := CardsFor(n, ip)
	return len(cards) > 0 && !slices.Contains(cards, sim.Uplink)
}

// AgentLinks returns the devices of node n to which its agent has assigned the address ip.
func AgentLinks(n *sim.Node, ip netip.Addr) []string { return n.Netns().AgentLinks(ip) }

// FiltersOn reports whether the named link of node n would drop packets from source if the agent had changed nothing.
// That is so if the link has a strict rp_filter, and the host's own routes to source use another card.
func FiltersOn(n *sim.Node, link string, source netip.Addr) bool {
	if n == nil || !source.Is4() {
		return false
	}
	all, _ := n.Netns().Sysctl("net.ipv4.conf.all.rp_filter")
	own, _ := n.Netns().Sysctl(host.SysctlName("ipv4", link, "rp_filter"))
	return max(all, own) == "1" && !slices.Contains(ExitLinks(n, source), link)
}
