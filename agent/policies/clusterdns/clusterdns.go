// Package clusterdns recognises a cluster's DNS Service when it is not named kube-dns.
package clusterdns

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// IsDefaultResolver reports whether the Service svc can be trusted as the cluster's DNS resolver when there is no
// Service named kube-dns. To qualify, svc must be in kube-system, and must either be named coredns or have the label
// k8s-app=kube-dns.
func IsDefaultResolver(svc *corev1.Service) bool {
	return svc.Namespace == metav1.NamespaceSystem && (svc.Name == "coredns" || svc.Labels["k8s-app"] == "kube-dns")
}
