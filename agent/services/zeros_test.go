package services

import (
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/config"
)

// Old clusters have stored addresses with leading zeros. They are decimal, as for kube-proxy.
func TestLeadingZeros(t *testing.T) {
	svc := &corev1.Service{
		Spec: corev1.ServiceSpec{
			Type:                     corev1.ServiceTypeLoadBalancer,
			ClusterIP:                "010.096.000.010",
			ExternalIPs:              []string{"192.000.002.010"},
			LoadBalancerSourceRanges: []string{"010.000.000.000/8"},
		},
		Status: corev1.ServiceStatus{
			LoadBalancer: corev1.LoadBalancerStatus{Ingress: []corev1.LoadBalancerIngress{{IP: "198.051.100.001"}}},
		},
	}
	if ip := clusterIP(svc, false); ip != netip.MustParseAddr("10.96.0.10") {
		t.Errorf("cluster IP %s", ip)
	}
	served := servedAddresses(&config.Config{ProxyAll: true, ProxyLoadBalancerIPs: true}, svc)
	if len(served) != 2 || served[0].String() != "192.0.2.10" || served[1].String() != "198.51.100.1" {
		t.Errorf("external addresses %v", served)
	}
	if r := sourceRanges(svc, false); len(r) != 1 || r[0] != netip.MustParsePrefix("10.0.0.0/8") {
		t.Errorf("source ranges %v", r)
	}
	e := addEndpoint("n1", nil, &discoveryv1.Endpoint{Addresses: []string{"010.010.001.002"}}, 80)
	if len(e) != 1 || e[0].Addr().String() != "10.10.1.2" {
		t.Errorf("endpoints %v", e)
	}
}
