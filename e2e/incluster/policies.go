//go:build linux

package incluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/sim/kube"
)

// findPolicyVersion detects the API version in which the cluster serves ClusterNetworkPolicies, and stores it in
// t.policyVersion. It tries v1beta1 and then v1alpha2, the versions that the agents support. The field stays empty if
// the kind is missing, or if the user may not list it.
func (t *Site) findPolicyVersion(ctx context.Context) error {
	for _, version := range []string{"v1beta1", "v1alpha2"} {
		resource := kube.KindClusterNetworkPolicy.Resource().WithVersion(version)
		switch _, err := t.Metadata.Resource(resource).List(ctx, metav1.ListOptions{Limit: 1}); {
		case err == nil:
			t.policyVersion = version
			return nil
		case !isNotFound(err) && !apierrors.IsForbidden(err):
			return fmt.Errorf("listing ClusterNetworkPolicies: %w", err)
		}
	}
	return nil
}

// lacksPolicies checks whether the scenario file with the given lines needs ClusterNetworkPolicies, although the
// cluster does not serve that kind. If so, it returns a reason for skipping the file. If not, it returns "".
func (t *Site) lacksPolicies(lines []string) (why string) {
	has := func(line string) bool { return strings.Contains(line, "kind: ClusterNetworkPolicy") }
	if i := slices.IndexFunc(lines, has); i >= 0 && t.policyVersion == "" {
		return fmt.Sprintf("line %d: the cluster has no ClusterNetworkPolicy resource that this user may list", i+1)
	}
	return ""
}

// policyOfRun modifies the Namespace selectors in a NetworkPolicy's rules, so that they match only the Namespaces that
// this scenario run has created.
func (t *tank) policyOfRun(s *networkingv1.NetworkPolicySpec) {
	limit := func(peers []networkingv1.NetworkPolicyPeer) {
		for i, p := range peers {
			if p.NamespaceSelector != nil {
				peers[i].NamespaceSelector = t.limitToRun(p.NamespaceSelector)
			}
		}
	}
	for _, r := range s.Ingress {
		limit(r.From)
	}
	for _, r := range s.Egress {
		limit(r.To)
	}
}

// clusterPolicyOfRun modifies a ClusterNetworkPolicy so that it selects only the Namespaces of this scenario run, and
// cannot block other Pods of the cluster. It also replaces the policy's node selectors with selectors for the matching
// real nodes.
func (t *tank) clusterPolicyOfRun(s *policyv1beta1.ClusterNetworkPolicySpec) (err error) {
	limit := func(namespaces *metav1.LabelSelector, pods *policyv1beta1.NamespacedPod) {
		if namespaces != nil {
			t.limitToRun(namespaces)
		}
		if pods != nil {
			t.limitToRun(&pods.NamespaceSelector)
		}
	}
	limit(s.Subject.Namespaces, s.Subject.Pods)
	for _, r := range s.Ingress {
		for _, p := range r.From {
			limit(p.Namespaces, p.Pods)
		}
	}
	for _, r := range s.Egress {
		for i, p := range r.To {
			limit(p.Namespaces, p.Pods)
			if p.Nodes == nil {
				continue
			}
			if r.To[i].Nodes, err = t.nodesMatching(p.Nodes); err != nil {
				return err
			}
		}
	}
	return nil
}
