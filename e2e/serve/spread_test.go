//go:build linux

package serve

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"syscall"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// A real kube-scheduler places the controller's Pods. The test creates the Pods itself, because a controller manager
// would taint Nodes that have no kubelet.
func TestControllersAreSpread(t *testing.T) {
	s := startAPIServer(t)
	startComponent(t, "kube-scheduler", s.kubeconfig)

	s.apply(t, s.run("helm template towtank ../../deploy/chart -n kube-system -s templates/controller.yaml"))
	template := s.run("kubectl -n kube-system get deployment/towtank-controller -o jsonpath={.spec.template}")
	// addPod returns an assertion about the new Pod's node, or about the reason why it has none.
	addPod := func(name, revision string) AsyncAssertion {
		pod := corev1.Pod{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}}
		s.Expect(json.Unmarshal([]byte(template), &pod)).To(Succeed())
		pod.Name, pod.Namespace = name, "kube-system"
		pod.Labels["pod-template-hash"] = revision
		manifest, err := json.Marshal(pod)
		s.Expect(err).NotTo(HaveOccurred())
		s.apply(t, string(manifest))
		return s.eventually("kubectl -n kube-system get pod " + name + " -o jsonpath={.spec.nodeName}{.status..reason}")
	}
	const node = `{apiVersion: v1, kind: Node, spec: {taints: [%[2]s]},
  metadata: {name: %[1]s, labels: {kubernetes.io/hostname: %[1]s, kubernetes.io/os: linux}},
  status: {capacity: {cpu: "2", memory: 2Gi, pods: "10"}}}`

	// A cluster with one node runs both replicas.
	s.apply(t, fmt.Sprintf(node, "n1", ""))
	addPod("a", "old").Should(Equal("n1"))
	addPod("b", "old").Should(Equal("n1"))

	// The second replica waits for a node that is not ready yet. The Pods of another revision do not count.
	s.apply(t, fmt.Sprintf(node, "n2", "{key: node.kubernetes.io/not-ready, effect: NoSchedule}"))
	addPod("c", "new").Should(Equal("n1"))
	second := addPod("d", "new")
	second.Should(Equal("Unschedulable"))
	s.run("kubectl taint node n2 node.kubernetes.io/not-ready-")
	second.Should(Equal("n2"))
}

// The real DaemonSet controller and kube-scheduler place the agent and Open vSwitch on a control-plane node that has no
// network yet, although the user's tolerations name none of its taints.
func TestOwnTolerationsOnAFreshNode(t *testing.T) {
	s := startAPIServer(t)
	startComponent(t, "kube-scheduler", s.kubeconfig)
	startComponent(t, "kube-controller-manager", s.kubeconfig, "--controllers=daemonset,serviceaccount")
	s.apply(t, `{apiVersion: v1, kind: Node,
  metadata: {name: n1, labels: {kubernetes.io/hostname: n1, kubernetes.io/os: linux}},
  spec: {taints: [{key: node.kubernetes.io/not-ready, effect: NoSchedule}, {key: infra, effect: NoSchedule},
    {key: node-role.kubernetes.io/control-plane, effect: NoSchedule}]},
  status: {capacity: {cpu: "2", memory: 2Gi, pods: "10"}}}`)
	s.apply(t, s.run("helm template towtank ../../deploy/chart -n kube-system "+
		"-s templates/agent.yaml -s templates/ovs.yaml "+
		"--set agent.tolerations[0].key=infra,ovs.tolerations[0].key=infra"))
	s.eventually("kubectl -n kube-system get pods -o jsonpath={..spec.nodeName}").Should(Equal("n1 n1"))
}

// startComponent runs a program of the Kubernetes control plane until the test ends.
func startComponent(t *testing.T, name, kubeconfig string, flags ...string) {
	flags = append(flags, "--kubeconfig="+kubeconfig, "--leader-elect=false", "--secure-port=0")
	program := exec.CommandContext(t.Context(), name, flags...)
	program.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	NewWithT(t).Expect(program.Start()).To(Succeed())
	t.Cleanup(func() { _ = program.Wait() }) // it was killed
}
