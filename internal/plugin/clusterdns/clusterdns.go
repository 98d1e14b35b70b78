// Package clusterdns finds the DNS Service of a cluster in which it is not called kube-dns.
package clusterdns

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// StandsIn reports whether the agents of a cluster without kube-dns trust a Service by default.
func StandsIn(svc *corev1.Service) bool {
	return svc.Namespace == metav1.NamespaceSystem && (svc.Name == "coredns" || svc.Labels["k8s-app"] == "kube-dns")
}
