package check

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/peer"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// An Egress gets a ✓ only if packets have left with its address.
func TestEgressIsNotPassedByItsStatus(t *testing.T) {
	f := healthy()
	f.egress = []v1beta1.Egress{{
		ObjectMeta: metav1.ObjectMeta{Name: "e"}, Spec: v1beta1.EgressSpec{EgressIP: "192.0.2.5"},
		Status: v1beta1.EgressStatus{EgressIP: "192.0.2.5", EgressNode: "n1"},
	}}
	outside := func(body string) *probe { return &probe{row: rowOutside, ok: true, result: peer.Result{Body: body}} }
	left := func(ok bool) *probe { return &probe{wantSource: netip.MustParseAddr("192.0.2.5"), ok: ok} }
	for want, tries := range map[string][]*probe{
		"? Egress: e has 192.0.2.5 on n1 according to its status; use --outside": nil,
		"✗ Egress: Egress e was not tested: the server of --outside":             {outside("<html>")},
		"? Egress: e has 192.0.2.5 on n1 according to its status; only 4":        {outside("192.0.2.1:1")},
		"✓ Egress: e leaves n1 as 192.0.2.5":                                     {outside("192.0.2.1:1"), left(true)},
		"✗ Egress: Egress e: not every Pod leaves":                               {left(true), left(false)},
	} {
		NewWithT(t).Expect(f.egressChecks(tries)[0].Line()).To(HavePrefix(want))
	}
}

// A warning from an agent's start-up is ignored once the agent and its Node are ready. An ongoing problem is still
// reported.
func TestEventsOfAReadyAgent(t *testing.T) {
	ready := time.Now().Add(-30 * time.Second)
	for _, c := range []struct {
		reason string
		after  time.Duration
		counts bool
	}{
		{"CNIConfigNotFound", 10 * time.Second, false}, {"OpenVSwitchMissing", -time.Second, false},
		{"RightsMissing", -time.Second, false}, {"RightsMissing", 10 * time.Second, true},
		{"OtherCNIPlugin", -time.Second, true}, {"NoTunnels", 10 * time.Second, false},
	} {
		f := healthy()
		f.agents["n1"].Status.Conditions[0].LastTransitionTime = metav1.NewTime(ready)
		f.events = []corev1.Event{{
			ObjectMeta: metav1.ObjectMeta{CreationTimestamp: metav1.Now()}, // it reached the API server late
			Type:       corev1.EventTypeWarning, Reason: c.reason, LastTimestamp: metav1.NewTime(ready.Add(c.after)),
			InvolvedObject: corev1.ObjectReference{Name: "n1"}, Source: corev1.EventSource{Component: "towtank-agent"},
		}}
		NewWithT(t).Expect(f.nodeProblem("n1") != "").To(Equal(c.counts), "%+v", c)
	}
}

// client-go sends the Event of a lasting problem only every five minutes.
func TestThrottledEventStillCounts(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		count  int32
		age    time.Duration
		counts bool
	}{{3, time.Minute, true}, {3, 4 * time.Minute, false}, {40, 4 * time.Minute, true}, {40, 8 * time.Minute, false}} {
		events := []corev1.Event{{Count: c.count, LastTimestamp: metav1.NewTime(now.Add(-c.age))}}
		NewWithT(t).Expect(len(currentEvents(events, now)) == 1).To(Equal(c.counts), "%+v", c)
	}
}

// dialFunc is a peer that only dials.
type dialFunc func() peer.Result

func (f dialFunc) Dial(peer.Flow) (peer.Result, error) { return f(), nil }
func (dialFunc) Serve(peer.Port) error                 { return nil }
func (dialFunc) Resolve(string) ([]netip.Addr, error)  { return nil, nil }

func (dialFunc) Transfer(peer.Flow, int64) (sent, received string, err error) { return "", "", nil }

// A node port that reaches only the endpoint on its own node must not pass by the luck of one connection.
func TestNodePortNeedsItsOtherEndpoints(t *testing.T) {
	dials := 0
	onlyLocal := dialFunc(func() peer.Result {
		dials++
		if dials%2 == 0 {
			return peer.Result{Verdict: peer.Drop}
		}
		return peer.Result{Verdict: peer.OK, Name: "n1"}
	})
	clients := []*client{
		{node: "n1", inPodNetwork: true, peer: onlyLocal},
		{node: "n2", inPodNetwork: true, peer: onlyLocal},
	}
	ports := []corev1.ServicePort{{NodePort: 30000}}
	s := &testNamespace{service: &corev1.Service{Spec: corev1.ServiceSpec{Ports: ports}}}
	tries := s.planProbes(clients, largeNodeList().Items[:1], healthy(), netip.AddrPort{})
	nodePort := tries[slices.IndexFunc(tries, func(t *probe) bool { return t.row == rowNodePort })]
	for range 3 {
		nodePort.attempt()
		NewWithT(t).Expect(nodePort.ok).To(BeFalse())
	}
}

// A kubelet that stalls does not keep the run from ending at its time-out.
func TestTimeOutEndsAStalledPeer(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	stalls := dialFunc(func() peer.Result {
		cancel()
		<-t.Context().Done()
		return peer.Result{Verdict: peer.OK}
	})
	stalled := &probe{row: rowPods, from: &client{peer: stalls}, times: 1}
	runProbes(ctx, []*probe{stalled}, time.Hour)
	NewWithT(t).Expect(healthy().explain([]*probe{stalled})[0].Why).To(ContainSubstring("--timeout"))
}

// A probe that the timeout prevented fails with that reason, and is not run afterwards. Earlier results are kept.
func TestTimeOutKeepsItsResults(t *testing.T) {
	g := NewWithT(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	late := &probe{row: rowPods, from: &client{name: "Pod/n1", node: "n1", inPodNetwork: true}, node: "n2", times: 1}
	runProbes(ctx, []*probe{late}, time.Hour)
	got := healthy().explain([]*probe{{row: rowPods, from: late.from, ok: true}, late})
	g.Expect(got[0].OK).To(BeTrue())
	g.Expect(got[1].OK).To(BeFalse())
	g.Expect(got[1].Why).To(ContainSubstring("--timeout"))
}

func TestDefaultDenyIsNotBlamedOnTheTunnel(t *testing.T) {
	pod := func(name, node, ip string) *corev1.Pod {
		return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "check", Name: name},
			Spec: corev1.PodSpec{NodeName: node}, Status: corev1.PodStatus{PodIPs: []corev1.PodIP{{IP: ip}}}}
	}
	all := &metav1.LabelSelector{}
	f := healthy()
	f.policies = netpol.Read(objectsByKind{
		kube.KindNamespace: {&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "check"}}},
		kube.KindPod:       {pod("a", "n1", "10.10.1.2"), pod("b", "n2", "10.10.2.2")},
		kube.KindClusterNetworkPolicy: {&policyv1beta1.ClusterNetworkPolicy{
			ObjectMeta: metav1.ObjectMeta{Name: "default-deny"},
			Spec: policyv1beta1.ClusterNetworkPolicySpec{
				Tier: policyv1beta1.BaselineTier, Subject: policyv1beta1.ClusterNetworkPolicySubject{Namespaces: all},
				Ingress: []policyv1beta1.ClusterNetworkPolicyIngressRule{{
					Action: policyv1beta1.ClusterNetworkPolicyRuleActionDeny,
					From:   []policyv1beta1.ClusterNetworkPolicyIngressPeer{{Namespaces: all}},
				}},
			},
		}},
	})
	server := netip.MustParseAddrPort("10.10.2.2:8080")
	f.backendsByService = map[string][]netip.AddrPort{"ours": {server}}
	from := &client{name: "Pod/n1", node: "n1", inPodNetwork: true, ips: parseAddrs([]string{"10.10.1.2"})}
	for _, c := range f.explain([]*probe{
		{row: rowPods, from: from, node: "n2", flow: peer.Flow{To: server.Addr(), Port: server.Port()}},
		{row: rowTCP, from: from, service: "ours"},
	}) {
		const want = "ClusterNetworkPolicy default-deny (Baseline, priority 0) denies ingress"
		NewWithT(t).Expect(c.Why).To(HavePrefix(want))
	}
}
