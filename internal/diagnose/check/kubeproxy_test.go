package check

import (
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestKubeProxyAdvice(t *testing.T) {
	g := NewWithT(t)
	saved := map[string]string{
		"n1": "-A PREROUTING -j CNI-HOSTPORT-DNAT\n-A INPUT -j KUBE-FIREWALL\n-A POSTROUTING -j KUBE-POSTROUTING\n",
		"n2": "-A PREROUTING -m comment --comment \"kubernetes service portals\" -j KUBE-SERVICES\n",
	}
	state := &clusterState{agents: map[string]*corev1.Pod{}}
	for _, name := range []string{"n1", "n2"} {
		state.nodes = append(state.nodes, corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}})
		state.agents[name] = &corev1.Pod{Spec: corev1.PodSpec{NodeName: name}}
	}
	advice := func() []Check {
		return state.kubeProxyAdvice(t.Context(), state.nodes, func(agent *corev1.Pod) bool {
			return jumpsToKubeProxy(strings.NewReader(saved[agent.Spec.NodeName]))
		})
	}
	g.Expect(advice()).To(BeEmpty(), "without proxyAll, kube-proxy is needed")
	state.settings.ProxyAll = true
	g.Expect(advice()).To(ConsistOf(HaveField("To", HavePrefix("kube-proxy has rules on n2;"))))
	state.settings.RemoveKubeProxyRules = true
	g.Expect(advice()).To(ConsistOf(HaveField("To", MatchRegexp("^kube-proxy has rules on n2;.* the agent's log"))))

	proxy := corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "kube-proxy-x"},
		Spec:       corev1.PodSpec{NodeName: "n2", HostNetwork: true},
	}
	g.Expect(withoutKubeProxy(state.nodes, []corev1.Pod{proxy})).To(ConsistOf(HaveField("Name", "n1")))
}
