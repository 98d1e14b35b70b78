package join

import (
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
)

func TestRebaseKeepsConditionsOfOtherWriters(t *testing.T) {
	pod := func(conditions ...corev1.PodConditionType) *corev1.Pod {
		p := &corev1.Pod{}
		for _, c := range conditions {
			p.Status.Conditions = append(p.Status.Conditions, corev1.PodCondition{Type: c, Status: "True"})
		}
		return p
	}
	g := NewWithT(t)
	merged, err := rebase(kube.KindPod, pod("PodScheduled"), pod("PodScheduled", "Ready"), pod("PodScheduled", "gate"))
	g.Expect(err).NotTo(HaveOccurred())
	want := pod("PodScheduled", "Ready", "gate").Status.Conditions
	g.Expect(merged.(*corev1.Pod).Status.Conditions).To(ConsistOf(want))
}
