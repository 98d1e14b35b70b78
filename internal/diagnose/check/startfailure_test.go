package check

import (
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
)

// A Node without a network is not ready, and kubelet does not know why. The agent's Pod or its Events have the cause.
func TestCauseOfANodeWithoutNetwork(t *testing.T) {
	g := NewWithT(t)
	const cause = "the kernel module openvswitch is missing"
	failed := corev1.ContainerState{
		Terminated: &corev1.ContainerStateTerminated{ExitCode: 1, Message: "Waiting for Open vSwitch\n" + cause + "\n"},
	}
	f := healthy()
	node := &f.nodes[0].Status.Conditions[0]
	node.Status = corev1.ConditionFalse
	node.Message = "cni plugin not initialized"
	f.agents["n1"].Status = corev1.PodStatus{InitContainerStatuses: []corev1.ContainerStatus{{Name: "install-cni"}}}
	install := &f.agents["n1"].Status.InitContainerStatuses[0]
	const want = "the agent on n1 cannot start: its container install-cni failed: " + cause

	install.State = failed
	g.Expect(f.nodeProblem("n1")).To(Equal(want))

	install.LastTerminationState = failed
	install.State = corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "CrashLoopBackOff"}}
	g.Expect(f.nodeProblem("n1")).To(Equal(want))

	install.State = corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{}}
	g.Expect(f.nodeProblem("n1")).To(Equal("Node n1 is not ready: cni plugin not initialized"))

	f.events = []corev1.Event{{
		Type: corev1.EventTypeWarning, Reason: "OpenVSwitchMissing", Message: cause,
		InvolvedObject: corev1.ObjectReference{Name: "n1"}, Source: corev1.EventSource{Component: "towtank-agent"},
	}}
	g.Expect(f.nodeProblem("n1")).To(HaveSuffix("not initialized; its agent says OpenVSwitchMissing: " + cause))
}
