package services

import (
	"fmt"
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// testConcern wraps the concern, and renders all dirty units after each event.
type testConcern struct {
	*Services
	dirty map[string]bool
}

func newTestConcern() testConcern {
	dirty := map[string]bool{}
	r := testConcern{New(&concern.Env{
		State: testTables(), Store: datapath.NewStore(), Dirty: func(u string) { dirty[u] = true },
	}), dirty}
	r.process(nil)
	return r
}

// process handles ev and returns the number of units that it made dirty.
func (r testConcern) process(ev any) int {
	r.Handle(ev, r.env.Apply(ev))
	r.env.Graph.Settle()
	marked := len(r.dirty)
	for u := range r.dirty {
		delete(r.dirty, u)
		r.Render(u)
	}
	return marked
}

// The cost of an address event depends only on the Services that use the address, not on the number of other Services.
func TestAddressEventAffectsOnlyItsServices(t *testing.T) {
	s := newTestConcern()
	put := func(key string, svc *corev1.Service) {
		ev := boundary.ObjectEvent{Kind: boundary.KindService, Key: key, Object: svc}
		if svc == nil {
			ev.Object = nil
		}
		s.process(ev)
	}
	svc := func(name string, i int, external ...string) *corev1.Service {
		ip := fmt.Sprintf("10.96.%d.%d", 1+i/250, 1+i%250)
		return &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
			Spec: corev1.ServiceSpec{
				ClusterIP: ip, ClusterIPs: []string{ip}, ExternalIPs: external, Ports: []corev1.ServicePort{{Port: 80}},
			},
		}
	}
	event := func(ip string) datapath.AddressEvent {
		return datapath.AddressEvent{Addr: netip.MustParseAddr(ip), Link: "eth0",
			Present: !s.view.Addresses.Has(netip.MustParseAddr(ip))}
	}
	put("default/one", svc("one", 0, "192.0.2.100"))
	put("default/two", svc("two", 1, "192.0.2.100", "192.0.2.101", "192.0.2.100"))
	cost := func() float64 { return testing.AllocsPerRun(19, func() { s.process(event("192.0.2.100")) }) }
	few := cost()
	for i := range 2000 {
		put(fmt.Sprintf("default/s%d", i), svc(fmt.Sprintf("s%d", i), 2+i, fmt.Sprintf("198.51.%d.%d", i/250, 1+i%250)))
	}
	if many := cost(); many > few+1 {
		t.Errorf("with 2000 other Services an event costs %.0f allocations, %.0f without", many, few)
	}
	marked := func(ip string) int { return s.process(event(ip)) }
	for ip, n := range map[string]int{
		"192.0.2.100": 2, "192.0.2.101": 1, "198.51.3.7": 1, "192.0.2.99": 0, "10.96.1.1": 0,
	} {
		if got := marked(ip); got != n {
			t.Errorf("%s: %d units are marked, want %d", ip, got, n)
		}
	}
	put("default/two", svc("two", 1, "192.0.2.101"))
	put("default/one", nil)
	for ip, n := range map[string]int{"192.0.2.100": 0, "192.0.2.101": 1} {
		if got := marked(ip); got != n {
			t.Errorf("after changes, %s: %d units are marked, want %d", ip, got, n)
		}
	}
}

// Checking whether a node's port is reserved does not iterate over all Nodes.
func TestClaimCostsNoMoreWithManyNodes(t *testing.T) {
	env := &concern.Env{State: testTables(), Dirty: func(string) {}}
	s := New(env)
	put := func(name, ip string, kubelet int32) {
		n := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}}
		n.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: ip}}
		n.Status.DaemonEndpoints.KubeletEndpoint.Port = kubelet
		env.Apply(boundary.ObjectEvent{Kind: boundary.KindNode, Key: name, Object: n})
	}
	own := func(at string) string {
		return s.renderer.reservedFor(claim{netip.MustParseAddrPort(at), openflow.ProtoTCP})
	}
	put("one", "192.0.2.1", 10300)
	cost := func() float64 { return testing.AllocsPerRun(20, func() { own("192.0.2.1:30080") }) }
	few := cost()
	for i := range 1000 {
		put(fmt.Sprintf("n%d", i), fmt.Sprintf("198.51.%d.%d", i/250, 1+i%250), 0)
	}
	if many := cost(); many > few {
		t.Errorf("with 1000 other Nodes a claim costs %.0f allocations, %.0f without", many, few)
	}
	if own("192.0.2.1:10300") == "" {
		t.Error("the kubelet's port is free")
	}
	put("one", "192.0.2.2", 10300)
	if own("192.0.2.1:10300") != "" || own("192.0.2.2:10300") == "" {
		t.Error("the kubelet's port did not move with the Node's address")
	}
	env.Apply(boundary.ObjectEvent{Kind: boundary.KindNode, Key: "one"})
	if own("192.0.2.2:10300") != "" {
		t.Error("the kubelet's port of a Node that is gone is taken")
	}
}

// While the gateway is being set up, the kernel and Open vSwitch report it a dozen times. Services are rendered again
// only when its link appears or disappears.
func TestGatewayEventsMarkOnlyOnAddOrRemove(t *testing.T) {
	s := newTestConcern()
	svc := &corev1.Service{Spec: corev1.ServiceSpec{
		ClusterIP: "10.96.0.7", ClusterIPs: []string{"10.96.0.7"}, Ports: []corev1.ServicePort{{Port: 80}},
	}}
	gateway := s.env.Cfg.ToHost.Name
	for _, step := range []struct {
		event any
		marks bool
	}{
		{boundary.ObjectEvent{Kind: boundary.KindService, Key: "default/web", Object: svc}, true},
		{datapath.LinkEvent{Name: gateway, Present: true}, true},
		{datapath.LinkEvent{Name: gateway, Present: true, Up: true}, false},
		{datapath.PortEvent{Name: gateway, OFPort: 7}, false},
		{datapath.LinkEvent{Name: gateway}, true},
	} {
		if marked := s.process(step.event) > 0; marked != step.marks {
			t.Errorf("%+v: the Service is marked: %t, want %t", step.event, marked, step.marks)
		}
	}
}

// A heartbeat or an unused label makes no unit dirty. A change of the zone makes every Service port dirty.
func TestNodeUpdateMarksOnlyDependentUnits(t *testing.T) {
	s := newTestConcern()
	for _, step := range []struct {
		change func(*corev1.Node)
		marks  int
	}{
		{func(n *corev1.Node) { n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady}} }, 0},
		{func(n *corev1.Node) { n.Labels = map[string]string{"rack": "7"} }, 0},
		{func(n *corev1.Node) { n.Labels[corev1.LabelTopologyZone] = "b" }, 4},
	} {
		node := s.env.ThisNode().DeepCopy()
		step.change(node)
		if got := s.process(boundary.ObjectEvent{Kind: boundary.KindNode, Key: "n1", Object: node}); got != step.marks {
			t.Errorf("%v, %v: %d units are marked, want %d", node.Labels, node.Status.Conditions, got, step.marks)
		}
	}
}
