package check

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// defaultDNSService is the usual namespace/name of the cluster's DNS Service.
const defaultDNSService = "kube-system/kube-dns"

// findDNS returns the cluster's DNS Service from among the given Services of kube-system, or nil if none matches. The
// DNS Service is not always named kube-dns: its name is coredns in Kubespray, and rke2-coredns-rke2-coredns in RKE2.
func findDNS(services []corev1.Service) *corev1.Service {
	onPort53 := func(p corev1.ServicePort) bool { return p.Port == 53 } // a Service for metrics has the label too
	for _, matches := range []func(corev1.Service) bool{
		func(s corev1.Service) bool { return s.Name == "kube-dns" },
		func(s corev1.Service) bool { return s.Name == "coredns" },
		func(s corev1.Service) bool {
			return s.Labels["k8s-app"] == "kube-dns" && slices.ContainsFunc(s.Spec.Ports, onPort53)
		},
	} {
		if i := slices.IndexFunc(services, matches); i >= 0 {
			return &services[i]
		}
	}
	return nil
}

// dnsName returns the cluster's DNS Service as namespace/name. It returns defaultDNSService if no DNS Service was
// found.
func (f *clusterState) dnsName() string {
	if f.dns == nil {
		return defaultDNSService
	}
	return f.dns.Namespace + "/" + f.dns.Name
}

// dnsPods returns the label selector for the Pods of the cluster's DNS Service. It returns "k8s-app=kube-dns" if no DNS
// Service was found, or if the Service has no selector.
func (f *clusterState) dnsPods() string {
	if f.dns == nil || len(f.dns.Spec.Selector) == 0 {
		return "k8s-app=kube-dns"
	}
	return labels.Set(f.dns.Spec.Selector).String()
}
