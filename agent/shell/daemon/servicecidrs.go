//go:build linux

package daemon

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
)

// serviceCIDRs returns the Service CIDRs from Settings.ServiceCIDRs. If that field is an empty but non-nil list, it
// reads the cluster's ServiceCIDR objects instead. Of the CIDRs in those objects, it skips any that contains one of
// nodeIPs, because the machines in that range would become unreachable.
//
// It returns no CIDRs and no error if the API server lacks the kind ServiceCIDR (before Kubernetes 1.33), or forbids
// listing it. Services work without the CIDRs.
func serviceCIDRs(ctx context.Context, o Options, nodeIPs []netip.Addr) ([]netip.Prefix, error) {
	if set := o.Settings.ServiceCIDRs; set == nil || len(set) > 0 {
		return set, nil
	}
	list, err := o.Kube.NetworkingV1().ServiceCIDRs().List(ctx, metav1.ListOptions{})
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		o.Log.Info("No Service CIDRs are known: set serviceCIDRs", "reason", err.Error())
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("listing ServiceCIDRs: %w", err)
	}
	var found []netip.Prefix
	for _, item := range list.Items {
		for _, text := range item.Spec.CIDRs {
			switch p, err := boundary.ParsePrefix(text); {
			case err != nil || slices.Contains(found, p.Masked()):
			case slices.ContainsFunc(nodeIPs, p.Contains):
				o.Log.Info("Ignoring a Service CIDR that contains this node's address", "cidr", p)
			default:
				found = append(found, p.Masked())
			}
		}
	}
	o.Log.Info("Found the Service CIDRs", "cidrs", found)
	return found, nil
}
