package podchurn

import (
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// The address and the Pod CIDR that the third node gets by default.
const (
	thirdAddress = tank.NodeIP("172.18.0.13")
	thirdPodCIDR = tank.PodCIDR("10.10.3.0/24")
)

var _ = harness.Describe("An autoscaler", func() {
	// withThirdNode adds node n3 with a Pod, and lets the other nodes exchange traffic with that Pod.
	withThirdNode := func(settings ...string) *tank.Tank {
		GinkgoHelper()
		k := cluster(settings...).AddNode("n3").CreatePod("default/old", "n3")
		expectConnected(k, "default/old")
		return k
	}

	DescribeTable("replaces a node that has vanished, with one that has",
		func(setting, name string, inherited ...tank.NodeOption) {
			k := withThirdNode(setting)
			others := k.Connection("default/s1", "default/s2").Stream("every=100ms")

			k.RemoveNode("n3").AddNode(name, inherited...).CreatePod("default/new", name)
			expectConnected(k, "default/new")
			Expect(others).To(tank.LoseNothing())
		},
		Entry("its name", "traffic=encap", "n3"),
		Entry("its address", "traffic=encap", "n4", thirdAddress),
		Entry("its Pod CIDR", "traffic=encap", "n4", thirdPodCIDR),
		Entry("its Pod CIDR, without tunnels", "traffic=noEncap", "n4", thirdPodCIDR),
		Entry("its name and Pod CIDR, without tunnels", "traffic=noEncap", "n3", thirdPodCIDR),
	)

	It("gives a new node the address of one whose Node is deleted only later", func() {
		k := withThirdNode().LoseNode("n3", 5*time.Second).AddNode("n4", thirdAddress).CreatePod("default/new", "n4")
		expectConnected(k, "default/new")
		k.Advance(6 * time.Second)
		expectConnected(k, "default/new")
	})

	DescribeTable("replaces a node while the agent of another",
		func(begin, end string) {
			k := withThirdNode().Do(begin).DrainNode("n3").RemoveNode("n3")
			k.AddNode("n3", thirdPodCIDR).CreatePod("default/new", "n3").Advance(time.Second).Do(end)
			expectConnected(k, "default/new")
		},
		Entry("is down", "agent n1 kill", "agent n1 start"),
		Entry("has lost its watch", "watch n1 close", "watch n1 release"),
	)
})

var _ = harness.Describe("The Pods of a running node", func() {
	DescribeTable("follow its new address",
		func(traffic string) {
			k := cluster(traffic)
			expectConnected(k, "default/s2")
			k.SetNodeIP("n2", "172.18.0.42")
			expectConnected(k, "default/s2")
			Expect(k.Connection("default/s2", "ext")).To(tank.ArriveFrom("172.18.0.42"))
		},
		Entry("with tunnels", "traffic=encap"),
		Entry("without tunnels", "traffic=noEncap"),
	)

	It("follow its new MTU", SpecPriority(1), func() {
		k := cluster().SetMTU("n1", 1400).SetMTU("n2", 1400).CreatePod("default/new", "n1")
		for _, pod := range []string{"default/s1", "default/new"} {
			Expect(k.Connection(pod, "default/s2:8080/udp", "size=1350", "df")).To(tank.BeAnswered())
			Expect(k.Connection(pod, "default/s2:8080/udp", "size=1450")).To(tank.BeAnswered())
		}
	})

	It("lose nothing in a rolling update of the agents", func() {
		k := cluster().Apply(onlyClients).CreatePod("default/db", "n1", dbRole).LabelPod("default/s2", clientRole)
		allowed := k.Connection("default/s2", "default/db").Stream("every=100ms")
		outside := k.Connection("default/s1", "ext").Stream("every=100ms", "flow=one")
		denied := k.Connection("default/s1", "default/db").Stream("every=100ms")

		for _, node := range []string{"n1", "n2"} {
			k.StopAgent(node).Advance(time.Second).StartAgent(node).Settle()
		}
		suite.ExpectEach([]tank.Stream{allowed, outside}, tank.LoseNothing())
		Expect(denied).To(tank.NeverArrive())
	})

	It("match the API again after it is restored from a backup", func() {
		k := cluster().Apply(onlyClients).CreatePod("default/db", "n1", dbRole).Settle().BackUpAPI()
		k.LabelPod("default/s2", clientRole).CreatePod("default/late", "n1", tank.PodIP("10.10.1.200"))
		Expect(k.Connection("default/s2", "default/db")).To(tank.BeAnswered())

		k.RestoreAPI()
		Expect(k.Connection("default/s2", "default/db")).To(tank.BeDenied())
		Expect(k.Connection("default/s2", "10.10.1.200")).To(tank.BeDropped())
		k.CreatePod("default/new", "n1")
		expectConnected(k, "default/new")
	})
})
