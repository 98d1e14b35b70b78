//go:build linux

package incluster

import (
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"
)

// policyOfRun has a NetworkPolicy select Namespaces as the cluster names them.
func (t *tank) policyOfRun(s *networkingv1.NetworkPolicySpec) {
	limit := func(peers []networkingv1.NetworkPolicyPeer) {
		for i, p := range peers {
			if p.NamespaceSelector != nil {
				peers[i].NamespaceSelector = t.ofRun(p.NamespaceSelector)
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

// clusterPolicyOfRun limits a ClusterNetworkPolicy to the Namespaces of this run: it must not cut off others' Pods.
func (t *tank) clusterPolicyOfRun(s *policyv1beta1.ClusterNetworkPolicySpec) (err error) {
	limit := func(namespaces *metav1.LabelSelector, pods *policyv1beta1.NamespacedPod) {
		if namespaces != nil {
			t.ofRun(namespaces)
		}
		if pods != nil {
			t.ofRun(&pods.NamespaceSelector)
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
