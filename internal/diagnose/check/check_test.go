package check

import (
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/peer"
)

// healthy returns the state of a cluster with two healthy nodes.
func healthy() *clusterState {
	f := &clusterState{
		agents:         map[string]*corev1.Pod{},
		nodesByService: map[string][]string{defaultDNSService: {"n2"}, "ours": {"n1", "n2"}},
	}
	for _, name := range []string{"n1", "n2"} {
		f.nodes = append(f.nodes, corev1.Node{
			ObjectMeta: metav1.ObjectMeta{Name: name},
			Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{
				{Type: corev1.NodeReady, Status: corev1.ConditionTrue},
			}},
		})
		ready := []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
		f.agents[name] = &corev1.Pod{Status: corev1.PodStatus{Conditions: ready}}
	}
	return f
}

// The reason for a failed probe from a Pod on n1 is its broadest cause, which depends on the other failed probes.
func TestReasons(t *testing.T) {
	pod := &client{name: "Pod/n1", node: "n1", inPodNetwork: true}
	silent := func(what, node string) *probe {
		return &probe{
			row: what, from: pod, node: node, to: "10.0.0.2", service: "ours",
			flow: peer.Flow{Proto: "tcp", Size: 1450}, result: peer.Result{Verdict: peer.Drop},
		}
	}
	for _, c := range []struct {
		name  string
		harm  func(f *clusterState)
		tries []*probe
		want  string // in the reason of the last probe
	}{
		{"the tunnel", nil, []*probe{silent(rowPods, "n2")},
			"see whether something between them drops Geneve (UDP port 6081)"},
		{"another tunnel", func(f *clusterState) { f.settings.TunnelType = "vxlan" }, []*probe{silent(rowPods, "n2")},
			"drops VXLAN (UDP port 4789)"},
		{"the node itself", nil, []*probe{silent(rowNodes, "n2"), silent(rowPods, "n2")},
			"node n1 does not reach node n2 itself"},
		{"large packets only", nil, []*probe{silent(rowFull, "n2")},
			"none of 1450 bytes with Geneve (UDP port 6081) around it"},
		{"small ones too", nil, []*probe{silent(rowPods, "n2"), silent(rowFull, "n2")},
			"n1 and n2 reach each other, but not each other's Pods"},
		{"bulk only", nil, []*probe{silent(rowBulk, "n2")},
			"run ethtool -K INTERFACE tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off"},
		{"bulk without a tunnel", func(f *clusterState) { f.settings.TrafficMode = "noEncap" },
			[]*probe{silent(rowBulk, "n2")}, "run ethtool -K INTERFACE tso off"},
		{"bulk and large packets", nil, []*probe{silent(rowFull, "n2"), silent(rowBulk, "n2")}, "set a smaller mtu"},
		{"bulk and small packets", nil, []*probe{silent(rowPods, "n2"), silent(rowBulk, "n2")}, "drops Geneve"},
		{"a Service of Pods that are not reached", nil, []*probe{silent(rowPods, "n2"), silent(rowTCP, "")},
			"The Service ours leads to Pods on n2, which those of n1 don't reach"},
		{"a Service alone", nil, []*probe{silent(rowTCP, "")},
			"Pod/n1 reaches Pods, but not by the tcp port of their Service at 10.0.0.2: no answer within 1s"},
		{"DNS on the other node", nil, []*probe{silent(rowPods, "n2"), silent(rowDNS, "")},
			"The Service kube-system/kube-dns leads to Pods on n2"},
		{"DNS without Pods", func(f *clusterState) { f.nodesByService[defaultDNSService] = nil },
			[]*probe{silent(rowDNS, "")}, "No Pod behind the Service kube-system/kube-dns is ready"},
		{"DNS by another name", func(f *clusterState) {
			labelled := func(name string, port int32) corev1.Service {
				labels := map[string]string{"k8s-app": "kube-dns"}
				meta := metav1.ObjectMeta{Namespace: "kube-system", Name: name, Labels: labels}
				ports := []corev1.ServicePort{{Port: port}}
				return corev1.Service{ObjectMeta: meta, Spec: corev1.ServiceSpec{Ports: ports}}
			}
			f.dns = findDNS([]corev1.Service{labelled("metrics", 9153), labelled("rke2-coredns", 53)})
			f.nodesByService = map[string][]string{"kube-system/rke2-coredns": {"n2"}}
		}, []*probe{silent(rowPods, "n2"), silent(rowDNS, "")}, "The Service kube-system/rke2-coredns leads to Pods"},
		{"no agent", func(f *clusterState) { delete(f.agents, "n2") }, []*probe{silent(rowPods, "n2")},
			"No agent of Towtank runs on n2"},
		{"what the agent says", func(f *clusterState) {
			f.events = []corev1.Event{{
				Type: corev1.EventTypeWarning, Reason: "OpenVSwitchMissing", Message: "no socket",
				InvolvedObject: corev1.ObjectReference{Name: "n1"},
				Source:         corev1.EventSource{Component: "towtank-agent"},
			}}
		}, []*probe{silent(rowAPI, "")}, "The agent on n1 says OpenVSwitchMissing: no socket"},
		{"a node that is not ready", func(f *clusterState) {
			f.nodes[1].Status.Conditions[0] = corev1.NodeCondition{
				Type: corev1.NodeReady, Status: corev1.ConditionUnknown,
				Message: "Kubelet stopped posting node status.",
			}
		}, []*probe{silent(rowPods, "n2")}, "Node n2 is not ready: Kubelet stopped posting node status"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := healthy()
			if c.harm != nil {
				c.harm(f)
			}
			got := f.explain(c.tries)
			if last := got[len(got)-1]; last.OK || !strings.Contains(last.Why, c.want) {
				t.Errorf("got %q, want %q in it", last.Why, c.want)
			}
		})
	}
}

func TestPluginDirectoryIsNamed(t *testing.T) {
	events := []corev1.Event{{Type: corev1.EventTypeWarning, Reason: "FailedCreatePodSandBox",
		Message: `plugin type="towtank-cni" failed (add): failed to find plugin "towtank-cni" in path [/usr/lib/cni]`}}
	if got := whyNotStarted(&corev1.Pod{}, events); !strings.HasSuffix(got, "chart value cni.binDir=/usr/lib/cni") {
		t.Errorf("got %q", got)
	}
}

func TestWhyNotStarted(t *testing.T) {
	waiting := func(reason, message string) *corev1.Pod {
		return &corev1.Pod{Status: corev1.PodStatus{ContainerStatuses: []corev1.ContainerStatus{{
			State: corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: reason, Message: message}},
		}}}}
	}
	events := []corev1.Event{{Type: corev1.EventTypeWarning, Reason: "FailedCreatePodSandBox", Message: "no network"}}
	for _, c := range []struct {
		pod  *corev1.Pod
		want string
	}{
		{waiting("ImagePullBackOff", "no such image"), "ImagePullBackOff: no such image"},
		{waiting("ContainerCreating", ""), "FailedCreatePodSandBox: no network"},
		{&corev1.Pod{}, "FailedCreatePodSandBox: no network"},
	} {
		if got := whyNotStarted(c.pod, events); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

// The table counts each client's failures, and lists each reason once.
func TestPrint(t *testing.T) {
	r := &Report{Checks: []Check{
		{What: "Agents", OK: true},
		{What: rowPods, From: "n1", OK: true},
		{What: rowPods, From: "Pod/n1", OK: true},
		{What: rowPods, From: "Pod/n1", Why: "Broken."},
		{What: rowFull, From: "Pod/n1", Why: "Broken."},
		{What: rowOutside, From: "n1", OK: true, Seen: "192.0.2.1"},
	}}
	var out strings.Builder
	r.Print(&out)
	want := `
TO \ FROM            Pod/n1         n1
Pods                 ✗ 1 of 2 (1)   ✓
Pods, full packets   ✗ (1)          -
Outside              -              ✓ as 192.0.2.1

(1) Broken.
`
	if out.String() != want {
		t.Errorf("got:\n%s\nwant:\n%s", &out, want)
	}
	if r.OK() {
		t.Error("a report with a failure is OK")
	}
}

func TestSeen(t *testing.T) {
	for body, want := range map[string]string{
		"192.0.2.1:4711": "192.0.2.1", "[::ffff:192.0.2.1]:4711": "192.0.2.1", "not found": "",
		"192.0.2.1:4711\n": "192.0.2.1", "2001:db8::1\r\n": "2001:db8::1",
	} {
		if got := (&probe{result: peer.Result{Body: body}}).observedSource(); got != want {
			t.Errorf("%q: got %q, want %q", body, got, want)
		}
	}
	if got := parseAddrs([]string{"None", "192.0.2.1"}); len(got) != 1 || got[0] != netip.MustParseAddr("192.0.2.1") {
		t.Errorf("addresses: got %v", got)
	}
}
