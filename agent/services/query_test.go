package services

import (
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/state"
)

func testTables() *state.State {
	cfg := &config.Config{
		NodeName: "n1", ProxyAll: true, ProxyLoadBalancerIPs: true, SkipServices: []string{"default/skipped"},
		PodCIDRs:    []netip.Prefix{netip.MustParsePrefix("10.10.1.0/24"), netip.MustParsePrefix("fd00:10:1::/64")},
		TransportV4: netip.MustParsePrefix("172.18.0.11/16"),
	}
	cfg.Defaults()
	t := state.New(cfg)
	put := func(o *corev1.Service) {
		t.Apply(boundary.ObjectEvent{Kind: boundary.KindService, Key: o.Namespace + "/" + o.Name, Object: o})
	}
	meta := func(name string) metav1.ObjectMeta { return metav1.ObjectMeta{Namespace: "default", Name: name} }
	put(&corev1.Service{
		ObjectMeta: meta("web"),
		Spec: corev1.ServiceSpec{
			Type:        corev1.ServiceTypeLoadBalancer,
			ClusterIP:   "10.96.0.2",
			ClusterIPs:  []string{"10.96.0.2", "fd00:96::2"},
			ExternalIPs: []string{"192.0.2.20"},
			Ports: []corev1.ServicePort{
				{Name: "http", Port: 80, NodePort: 30080},
				{Name: "dns", Protocol: corev1.ProtocolUDP, Port: 53, NodePort: 30053},
			},
		},
		Status: corev1.ServiceStatus{
			LoadBalancer: corev1.LoadBalancerStatus{Ingress: []corev1.LoadBalancerIngress{{IP: "192.0.2.10"}}},
		},
	})
	put(&corev1.Service{
		ObjectMeta: meta("skipped"),
		Spec:       corev1.ServiceSpec{ClusterIP: "10.96.0.3", Ports: []corev1.ServicePort{{Port: 80}}},
	})
	put(&corev1.Service{
		ObjectMeta: meta("headless"),
		Spec:       corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone, Ports: []corev1.ServicePort{{Port: 80}}},
	})
	t.Apply(boundary.ObjectEvent{Kind: boundary.KindNode, Key: "n1", Object: &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: "n1"},
		Status: corev1.NodeStatus{
			Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "172.18.0.11"}},
		},
	}})
	return t
}

func TestAt(t *testing.T) {
	tb := testTables()
	for _, c := range []struct {
		dst   string
		proto corev1.Protocol
		want  string // name of the port of default/web, "" for none
	}{
		{"10.96.0.2:80", corev1.ProtocolTCP, "http"},
		{"10.96.0.2:53", corev1.ProtocolUDP, "dns"},
		{"10.96.0.2:53", corev1.ProtocolTCP, ""},
		{"10.96.0.2:30080", corev1.ProtocolTCP, ""},
		{"[fd00:96::2]:80", corev1.ProtocolTCP, "http"},
		{"192.0.2.10:80", corev1.ProtocolTCP, "http"},
		{"192.0.2.20:53", corev1.ProtocolUDP, "dns"},
		{"172.18.0.11:30080", corev1.ProtocolTCP, "http"},
		{"172.18.0.11:80", corev1.ProtocolTCP, ""},
		{"172.18.0.12:30080", corev1.ProtocolTCP, ""},
		{"10.96.0.3:80", corev1.ProtocolTCP, ""},
	} {
		got, ok := At(tb, netip.MustParseAddrPort(c.dst), c.proto)
		if want := (Port{"default/web", c.want}); ok != (c.want != "") || (ok && got != want) {
			t.Errorf("At(%s/%s) = %v, %t, want port %q", c.dst, c.proto, got, ok, c.want)
		}
	}
	tb.Apply(boundary.ObjectEvent{Kind: boundary.KindService, Key: "default/web"})
	if got, ok := At(tb, netip.MustParseAddrPort("10.96.0.2:80"), corev1.ProtocolTCP); ok {
		t.Errorf("a deleted Service is still found: %v", got)
	}
}

// A client gets the ready endpoints that the traffic policy allows. Choices gives a reason for each other endpoint.
func TestChoices(t *testing.T) {
	tb := testTables()
	svc := tb.Services.Peek("default/web").DeepCopy()
	svc.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
	tb.Apply(boundary.ObjectEvent{Kind: boundary.KindService, Key: "default/web", Object: svc})
	yes := true
	no := false
	endpoint := func(ip, node string, ready *bool) discoveryv1.Endpoint {
		return discoveryv1.Endpoint{Addresses: []string{ip}, NodeName: &node,
			Conditions: discoveryv1.EndpointConditions{Ready: ready}}
	}
	name := "http"
	port := int32(8080)
	slice := &discoveryv1.EndpointSlice{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web-1",
			Labels: map[string]string{discoveryv1.LabelServiceName: "web"}},
		AddressType: discoveryv1.AddressTypeIPv4, Ports: []discoveryv1.EndpointPort{{Name: &name, Port: &port}},
		Endpoints: []discoveryv1.Endpoint{
			endpoint("10.10.1.2", "n1", &yes), endpoint("10.10.2.2", "n2", &yes), endpoint("10.10.2.3", "n2", &no),
		},
	}
	tb.Apply(boundary.ObjectEvent{Kind: boundary.KindEndpointSlice, Key: "default/web-1", Object: slice})
	for client, want := range map[string]string{
		"":           "10.10.1.2:8080 10.10.2.2:8080 (not ready)",
		"10.10.1.9":  "10.10.1.2:8080 10.10.2.2:8080 (not ready)",
		"192.0.2.99": "10.10.1.2:8080 (on another node, and the traffic policy is Local) (not ready)",
	} {
		ip, _ := netip.ParseAddr(client) // "" gives the zero address
		var got []string
		for _, c := range Choices(tb, Port{"default/web", "http"}, true, ip) {
			if c.Picked {
				got = append(got, c.Address.String())
			} else {
				got = append(got, "("+c.Why+")")
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("a client with address %q gets %q, want %q", client, got, want)
		}
	}
}
