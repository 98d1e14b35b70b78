package explain

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/scenarios/judge/failure"
	"towtank/sim/kube"
)

// explainEncryptionDrop explains a packet that a node dropped outside OVS because the node requires encryption. It
// recognizes two causes: the peer node has no WireGuard key, or the node knows no Pod at the destination address. In
// all other cases it returns no reason.
func (c *Cluster) explainEncryptionDrop(x Connection) failure.Reason {
	if len(x.ClusterCIDRs) == 0 || x.End.Event != nil {
		return failure.Reason{}
	}
	hasTarget := func(cidr string) bool {
		p, err := netip.ParsePrefix(cidr)
		return err == nil && p.Contains(x.To.Addr())
	}
	for _, node := range list[corev1.Node](c.Objects, kube.KindNode) {
		isPeer := node.Name != x.End.Node && (node.Name == x.Node || slices.ContainsFunc(node.Spec.PodCIDRs, hasTarget))
		if isPeer && node.Annotations[boundary.PublicKeyAnnotation] == "" {
			return failure.NoWireGuardKey.Of(x.End.Node, node.Name).Textf(
				"%s requires encryption, and %s has no WireGuard key", x.End.Node, node.Name)
		}
	}
	if x.End.Where == "route" &&
		slices.ContainsFunc(x.ClusterCIDRs, func(p netip.Prefix) bool { return p.Contains(x.To.Addr()) }) {
		return failure.NoEncryptedRoute.Of(x.End.Node).Textf(
			"%s requires encryption, and knows no Pod at %s, which is in clusterCIDRs", x.End.Node,
			x.To.Addr())
	}
	return failure.Reason{}
}
