package check

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// wrongClusterCIDRs validates the agent setting clusterCIDRs, which must cover all IPPool ranges and must not cover any
// Node address. It returns a description of the first problem, including a failure to list the IPPools. It returns ""
// if the setting is correct or unset.
func (c *cluster) wrongClusterCIDRs(ctx context.Context, f *clusterState) string {
	if len(f.settings.ClusterCIDRs) == 0 {
		return ""
	}
	list, err := c.CRD.IPPools().List(ctx, metav1.ListOptions{})
	if apierrors.IsNotFound(err) {
		list = &v1beta1.IPPoolList{}
	} else if err != nil {
		return fmt.Sprintf("the IPPools were not read: %v", err)
	}
	return compareClusterCIDRs(f.settings.ClusterCIDRs, list.Items, f.nodes)
}

func compareClusterCIDRs(cidrs []netip.Prefix, pools []v1beta1.IPPool, nodes []corev1.Node) string {
	for _, pool := range pools {
		for _, r := range pool.Spec.IPRanges {
			if !slices.ContainsFunc(cidrs, func(cidr netip.Prefix) bool { return containsRange(cidr, r) }) {
				return fmt.Sprintf("clusterCIDRs lacks a range of IPPool %s: with encryption required, no Pod gets an "+
					"address from that range", pool.Name)
			}
		}
	}
	for _, node := range nodes {
		for _, address := range node.Status.Addresses {
			a, _ := netip.ParseAddr(address.Address) // no network contains a host name
			if slices.ContainsFunc(cidrs, func(cidr netip.Prefix) bool { return cidr.Contains(a) }) {
				return fmt.Sprintf("clusterCIDRs contains %s, an address of Node %s: with encryption required, other "+
					"nodes cannot reach that address", a, node.Name)
			}
		}
	}
	return ""
}

func containsRange(cidr netip.Prefix, r v1beta1.IPRange) bool {
	if p, err := netip.ParsePrefix(r.CIDR); err == nil {
		return cidr.Bits() <= p.Bits() && cidr.Contains(p.Addr())
	}
	first, _ := netip.ParseAddr(r.Start) // no network contains an invalid address
	last, _ := netip.ParseAddr(r.End)
	return cidr.Contains(first) && cidr.Contains(last)
}
