package addresses

import (
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
)

// whyNoNode returns a message that explains why no node can hold the pool addresses of an Egress. It checks the
// requirements for a node one by one, and describes the first that leaves no candidate.
func (v *view) whyNoNode(eg *v1beta1.Egress) string {
	var pools []string
	for _, s := range sourcesOf(v.View, eg) {
		if s.pool == "" || slices.Contains(pools, s.pool) {
			continue
		}
		pools = append(pools, s.pool)
		pool := v.Pools.Get(s.pool)
		if pool == nil {
			return "pool " + s.pool + " does not exist"
		}
		if len(v.poolNodes.Get(s.pool)) == 0 {
			return "the nodeSelector of pool " + s.pool + ", " + metav1.FormatLabelSelector(&pool.NodeSelector) +
				", selects none"
		}
	}
	names := "pool " + strings.Join(pools, " and pool ")
	nodes := v.eligible(eg)
	switch {
	case len(v.selectedNodes(eg)) == 0:
		return names + " select none in common"
	case len(nodes) == 0 && len(v.membersOf(eg)) > 0:
		return "none that " + names + " selects can forward"
	case len(nodes) == 0:
		return "none that " + names + " selects is up and runs the agent"
	case serviceip.IsService(eg) && len(v.Balancing(eg.Name, nodes)) == 0:
		return "none that " + names + " selects has an endpoint, and externalTrafficPolicy is Local"
	}
	for _, ip := range poolIPs(v.View, eg) {
		if own := v.OwnAddress(ip, ""); own != "" {
			return ip.String() + " is " + own
		}
	}
	return "none that " + names + " selects has room for another address"
}
