package podchurn

import (
	"fmt"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

// cluster starts two nodes, an external host, and one permanent Pod on each node: s1 and s2.
func cluster(settings ...string) *tank.Tank {
	GinkgoHelper()
	k := harness.Start(tank.With(settings...)).AddExternal("ext")
	return k.CreatePod("default/s1", "n1").CreatePod("default/s2", "n2").Settle()
}

// expectConnected asserts that pod reaches s1, s2 and the external host, and that s1, s2 and both nodes reach pod.
func expectConnected(k *tank.Tank, pod string, options ...string) {
	GinkgoHelper()
	for _, peer := range []string{"default/s1", "default/s2"} {
		Expect(k.Connection(pod, peer, options...)).To(tank.ArriveFrom(pod))
		Expect(k.Connection(peer, pod, options...)).To(tank.BeAnsweredBy(pod))
	}
	for _, node := range []string{"node/n1", "node/n2"} {
		Expect(k.Connection(node, pod, options...)).To(tank.BeAnsweredBy(pod))
	}
	Expect(k.Connection(pod, "ext", options...)).To(tank.BeAnswered())
}

var _ = harness.Describe("A new Pod", func() {
	DescribeTable("reaches all others, and is reached",
		func(setting string, families ...string) {
			k := cluster(setting).CreatePod("default/a", "n1").CreatePod("default/b", "n2")
			for _, family := range families {
				expectConnected(k, "default/a", "family="+family)
				expectConnected(k, "default/b", "family="+family)
			}
		},
		Entry("in both IP families", harness.Core, "ip=dual", "v4", "v6"),
		Entry("without tunnels", "traffic=noEncap", "v4"),
	)

	It("is reached at the address in its status", func(ctx SpecContext) {
		k := cluster()
		pods := k.Client().CoreV1().Pods("default")
		created, err := pods.Create(ctx, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{GenerateName: "web-"},
			Spec: corev1.PodSpec{NodeName: "n1", Containers: []corev1.Container{{Name: "c", Image: "c"}}},
		}, metav1.CreateOptions{})
		Expect(err).NotTo(HaveOccurred())
		k.Settle()
		running, err := pods.Get(ctx, created.Name, metav1.GetOptions{})
		Expect(err).NotTo(HaveOccurred())
		Expect(k.Connection("default/s2", running.Status.PodIP)).To(tank.BeAnsweredBy("default/" + created.Name))
	})

	It("is reached at the address of a deleted Pod", func() {
		k := cluster()
		for i := range 5 {
			pod := fmt.Sprint("default/p", i)
			k.CreatePod(pod, "n1", tank.PodIP("10.10.1.200"))
			Expect(k.Connection("default/s1", "10.10.1.200")).To(tank.BeAnsweredBy(pod))
			expectConnected(k, pod)
			k.DeletePod(pod).Settle()
		}
		Expect(k.Connection("default/s2", "10.10.1.200")).To(tank.BeDropped())
	})

	It("is one of fifty that start at once", func() {
		k := cluster()
		for i := range 50 {
			k.CreatePod(fmt.Sprint("default/p", i), "n1")
		}
		k.SettleWithin(2 * time.Minute)
		for i := range 50 {
			pod := fmt.Sprint("default/p", i)
			Expect(k.Connection(pod, "default/s2")).To(tank.ArriveFrom(pod))
		}
	})

	// The node has five addresses and five Pods, so the last Pod starts only if no failure has leaked an address.
	DescribeTable("starts, and no address is leaked, whichever step of its ADD",
		func(mode string) {
			k := cluster("podCIDRSize=29")
			for _, operation := range []string{"ipam", "link", "ports", "switch"} {
				k.InjectFault("n1", tank.Fault{Operation: operation, Mode: mode})
				k.CreatePod("default/"+operation, "n1").SettleWithin(2 * time.Minute)
				Expect(k.PendingFaults()).To(BeEmpty())
				expectConnected(k, "default/"+operation)
			}
		},
		Entry("is refused", "refuse"),
		Entry("gets no reply", SpecPriority(1), "lost-reply"),
	)

	It("starts although the agent dies during its ADD", func() {
		k := cluster().InjectFault("n1", tank.Fault{Operation: "any", Skip: 2, Mode: "die-after"})
		k.CreatePod("default/a", "n1")
		Expect(k.AdvanceUntil(20*time.Second, func() bool { return len(k.PendingFaults()) == 0 })).To(BeTrue())
		k.RestartAgent("n1").SettleWithin(2 * time.Minute)
		expectConnected(k, "default/a")
	})

	It("keeps its network when the old sandbox of the same name is deleted", func() {
		k := cluster().Do("cni add old default/db-0 node=n1 expect ok", "cni add new default/db-0 node=n1").Settle()
		k.Do("cni del old default/db-0 node=n1 expect ok")
		expectConnected(k, "default/db-0")
	})

	It("cannot send from another Pod's address", func() {
		k := cluster().CreatePod("default/a", "n1", tank.PodIP("10.10.1.200")).Settle()
		k.Do("inject default/a nw_src=10.10.1.200 nw_dst=10.10.2.2 expect ok",
			"inject default/a nw_src=10.10.1.2 nw_dst=10.10.2.2 expect drop",
			"inject default/a arp_spa=10.10.1.2 arp_op=2 expect drop")
		expectConnected(k, "default/a")
	})
})

var _ = harness.Describe("A deleted Pod", func() {
	It("leaves no flow behind, even if the agent was down", func() {
		k := cluster().CreatePod("default/a", "n1", tank.PodIP("10.10.1.200")).CreatePod("default/b", "n1")
		Expect(k.Read("dump n1 switch")).To(ContainSubstring("10.10.1.200"))
		k.StopAgent("n1").DeletePod("default/a").SettleWithin(time.Second)
		k.StartAgent("n1").SettleWithin(2 * time.Minute)
		Expect(k.Read("dump n1 switch")).NotTo(ContainSubstring("10.10.1.200"))
		expectConnected(k, "default/b")
	})
})

var _ = harness.Describe("A running Pod", func() {
	DescribeTable("has its network again",
		func(fault func(*tank.Tank)) {
			k := cluster().CreatePod("default/a", "n1")
			expectConnected(k, "default/a")
			fault(k)
			expectConnected(k, "default/a")
		},
		Entry("after Open vSwitch has restarted", func(k *tank.Tank) { k.RestartOVS("n1") }),
		Entry("after its node has rebooted", func(k *tank.Tank) {
			k.PowerOff("n1")
			Expect(k.Connection("default/s2", "default/a")).To(tank.BeDropped())
			k.Advance(2 * time.Second).PowerOn("n1")
		}),
	)
})
