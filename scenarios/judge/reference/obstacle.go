package reference

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// Obstacle explains why [View.Schedule] does not allow the ExternalIPPool address ip to be assigned to the named node.
// The result is a clause about the node for a failure message, such as "which runs Windows".
func (v *View) Obstacle(ip netip.Addr, node string) string {
	all := v.placementRequests()
	i := slices.IndexFunc(all, func(c placementRequest) bool { return slices.Contains(c.ips, ip) })
	n := v.Nodes[node]
	switch {
	case i < 0:
		return "which is asked for no such address"
	case n == nil:
		return "which has no Node object"
	case !slices.Contains(v.Alive, node):
		return "which is no member of the gossip"
	case n.Labels[corev1.LabelOSStable] == "windows":
		return "which runs Windows"
	case !v.allPoolsSelect(all[i].pools, n):
		return fmt.Sprintf("which is not selected by its pools %v", slices.Compact(slices.Clone(all[i].pools)))
	case v.Capacity(node) < len(all[i].ips):
		return fmt.Sprintf("which has a capacity of %d addresses", v.Capacity(node))
	case slices.ContainsFunc(all[i].ips, func(ip netip.Addr) bool { return v.Belongs(ip, node) }):
		return "which may not hold an address that the cluster uses itself"
	case !slices.Contains(v.nodesForSharedIP(all[i], all, v.eligibleNodes(all[i].pools)), node):
		return "which has no endpoint of a Service with externalTrafficPolicy Local"
	}
	return fmt.Sprintf("which needs its capacity of %d for older addresses", v.Capacity(node))
}
