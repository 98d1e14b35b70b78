package podchurn

import (
	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/tank"
)

var _ = DescribeTable("A Pod that a client makes is reached at the address in its status", Label("live"),
	func(ctx SpecContext, fault string) {
		k := tank.Start(GinkgoT()).Do("pod default/client node=n2").Settle().Do(fault)
		pods := k.Client().CoreV1().Pods("default")
		made, err := pods.Create(ctx, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{GenerateName: "web-"},
			Spec: corev1.PodSpec{NodeName: "n1", Containers: []corev1.Container{{Name: "c", Image: "c"}}},
		}, metav1.CreateOptions{})
		Expect(err).NotTo(HaveOccurred())
		k.Settle()
		running, err := pods.Get(ctx, made.Name, metav1.GetOptions{})
		Expect(err).NotTo(HaveOccurred())
		Expect(k.Connection("default/client", running.Status.PodIP)).To(tank.BeAnsweredBy("default/" + made.Name))
	},
	Entry("at once", ""),
	Entry("after its port was refused", Label("faults"), "fail n1 ports"),
)
