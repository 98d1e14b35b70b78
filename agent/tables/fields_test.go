package tables_test

import (
	"net/netip"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/services"
	"towtank/agent/tables"
	"towtank/datapath"
)

// Queries see direct writes to the exported maps, however the Tables were created.
func TestQueriesSeeDirectWrites(t *testing.T) {
	cfg := &config.Config{NodeName: "n1", ProxyAll: true, TransportV4: netip.MustParsePrefix("172.18.0.11/16"),
		PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.10.1.0/24")}}
	cfg.Defaults()
	literal := func() *tables.Tables {
		return &tables.Tables{Cfg: cfg, Services: map[string]*corev1.Service{}, Nodes: map[string]*corev1.Node{},
			Slices: map[string]map[string]*discoveryv1.EndpointSlice{}}
	}
	applied := func(tb *tables.Tables) *tables.Tables {
		tb.Apply(boundary.SyncedEvent{Kind: boundary.KindService})
		return tb
	}
	for name, create := range map[string]func() *tables.Tables{
		"New":                func() *tables.Tables { return tables.New(cfg) },
		"New and an event":   func() *tables.Tables { return applied(tables.New(cfg)) },
		"literal":            literal,
		"literal with event": func() *tables.Tables { return applied(literal()) },
	} {
		t.Run(name, func(t *testing.T) {
			tb := create()
			fill(tb)
			for _, dst := range []string{"10.96.0.9:80", "172.18.0.11:30080"} {
				port, _ := services.At(tb, netip.MustParseAddrPort(dst), corev1.ProtocolTCP)
				if port.Service != "d/s" {
					t.Errorf("%s leads to %+v, want d/s", dst, port)
				}
			}
			choices := services.Choices(tb, services.Port{Service: "d/s"}, false, netip.Addr{})
			if len(choices) != 1 || !choices[0].Picked {
				t.Errorf("the choices are %+v, want one that is picked", choices)
			}
			if nodes := tb.Balancing("d/s", []string{"n1", "n2"}); !slices.Equal(nodes, []string{"n2"}) {
				t.Errorf("%v may balance, want n2", nodes)
			}
			if !tb.CutOff() || !tb.AllSynced(boundary.KindNode) || pipeline.Of(tb).GW != 7 {
				t.Errorf("cut off: %v, synced: %v, gateway: %d; want true, true, 7", tb.CutOff(),
					tb.AllSynced(boundary.KindNode), pipeline.Of(tb).GW)
			}
			if addrs := tables.NodePortAddresses(tb); len(addrs) != 1 {
				t.Errorf("NodePorts are at %v, want the node's address", addrs)
			}
			if service := tb.ServiceOf("d/other"); service != "" {
				t.Errorf("an unknown slice belongs to %s", service)
			}
		})
	}
}

// fill writes to some maps and replaces others. The slice has no labels, so only its key in the map gives its Service.
func fill(tb *tables.Tables) {
	for name, ip := range map[string]string{"n1": "172.18.0.11", "n2": "172.19.0.12"} {
		addresses := []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: ip}}
		tb.Nodes[name] = &corev1.Node{Status: corev1.NodeStatus{Addresses: addresses}}
	}
	tb.Services["d/s"] = &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "d", Name: "s"},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeNodePort, ClusterIP: "10.96.0.9",
			ClusterIPs: []string{"10.96.0.9"}, Ports: []corev1.ServicePort{{Port: 80, NodePort: 30080}},
			ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyLocal},
	}
	tb.Slices["d/s"] = map[string]*discoveryv1.EndpointSlice{"d/s-1": {
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports:       []discoveryv1.EndpointPort{{Name: ptr.To(""), Port: ptr.To[int32](8080)}},
		Endpoints:   []discoveryv1.Endpoint{{Addresses: []string{"10.10.2.5"}, NodeName: ptr.To("n2")}},
	}}
	tb.Synced = map[string]bool{boundary.KindNode: true}
	tb.Ports = map[string]datapath.PortEvent{tb.Cfg.ToHost.Name: {OFPort: 7}}
	tb.Features.NoTunnels = "the module is missing"
}
