//go:build linux

package netns

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"towtank/datapath/host"
	"towtank/scenarios/judge/invariant/connection"
)

// bypassesAgentRoutes reports whether the node routes its own packets for ip by a table of other software, whose policy
// rule comes before the agent's.
func (m *machine) bypassesAgentRoutes(ip netip.Addr) bool {
	s := m.netns()
	if s == nil {
		return false
	}
	family := netlink.FAMILY_V4
	if ip.Is6() {
		family = netlink.FAMILY_V6
	}
	var rules []netlink.Rule
	var routes []netlink.Route
	err := s.Do(func() (err error) {
		if rules, err = netlink.RuleList(family); err != nil {
			return err
		}
		routes, _ = netlink.RouteGet(ip.AsSlice()) // a blackhole route makes this fail
		return nil
	})
	return err == nil && slices.ContainsFunc(rules, func(r netlink.Rule) bool {
		isForeign := r.Table != host.TableLocal && !host.IsOurTable(uint32(r.Table))
		decides := len(routes) == 0 || routes[0].Table == r.Table
		return isForeign && r.Priority <= connection.AgentRulePriority && decides
	})
}
