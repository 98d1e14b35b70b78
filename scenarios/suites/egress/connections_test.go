package egress

import (
	"fmt"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// openBoth opens a TCP connection and a UDP flow from pod to the external host.
func openBoth(k *tank.Tank, pod string, sourcePort int) []tank.Socket {
	GinkgoHelper()
	from := fmt.Sprint("sport=", sourcePort)
	return []tank.Socket{k.Connection(pod, "ext:8080/tcp", from).Open(), k.Connection(pod, "ext:8080/udp", from).Open()}
}

var _ = harness.Describe("Open connections of an Egress", func() {
	DescribeTable("continue through the other node when their holder",
		func(cause func(k *tank.Tank, holder string) *tank.Tank) {
			k := cluster(quickTimers...).Apply(pool, web)
			holder := k.Holder(ip)
			open := append(openBoth(k, "default/web-n1", 3000), openBoth(k, "default/web-"+standby(holder), 3001)...)

			cause(k, holder)
			awaitFailover(k, ip, standby(holder))
			suite.ExpectEach(open, leaveVia(k, ip, standby(holder)))
		},
		Entry("is drained", (*tank.Tank).DrainNode),
		Entry("gets the drain annotation", annotate),
		Entry("is powered off", (*tank.Tank).PowerOff),
		Entry("shuts down", (*tank.Tank).ShutDown),
		Entry("is removed from the cluster", (*tank.Tank).RemoveNode),
	)

	It("lose nothing in a rolling update of the agents", func() {
		k := cluster("leaveOnStop=false").Apply(pool, web)
		holder := k.Holder(ip)
		streams := []tank.Stream{
			k.Connection("default/web-n1", "ext").Stream("every=100ms"),
			k.Connection("default/web-n1", "ext", "sport=3000").Stream("every=100ms", "flow=one"),
			k.Connection("default/web-"+holder, "ext:8080/udp", "sport=3001").Stream("every=100ms", "flow=one"),
		}

		for _, agent := range append([]string{"controller"}, nodes...) {
			k.StopAgent(agent).Advance(2 * time.Second).StartAgent(agent)
			Expect(k.Address(ip)).To(tank.BeHeldBy(holder))
		}
		suite.ExpectEach(streams, tank.ArriveFrom(ip))
	})

	It("switch to the new address if they are UDP flows, when the Egress comes, changes and goes", func() {
		k := cluster().AddAddress("n2", staticIP).AddAddress("n3", "172.18.0.61")
		expectFlows := func(fromN1, fromN2 string) {
			GinkgoHelper()
			Expect(k.Connection("default/web-n1", "ext:8080/udp", "sport=3001")).To(tank.ArriveFrom(fromN1))
			Expect(k.Connection("default/web-n2", "ext:8080/udp", "sport=3002")).To(tank.ArriveFrom(fromN2))
		}
		expectFlows("node/n1", "node/n2")
		k.Apply(static)
		expectFlows(staticIP, staticIP)
		k.Patch("egress", "web", `{"spec":{"egressIP":"172.18.0.61"}}`)
		expectFlows("172.18.0.61", "172.18.0.61")
		k.Delete(static)
		expectFlows("node/n1", "node/n2")
	})
})

// These specs need the old holder's conntrack entries, which only the kernel datapath can take over.
var _ = Describe("On the kernel datapath", func() {
	It("a drain keeps connections whose source port is translated", func() {
		k := cluster("datapath=kernel").Apply(pool, web)
		holder := k.Holder(ip)
		var open []tank.Socket
		for _, node := range nodes {
			open = append(open, k.Connection("default/web-"+node, "ext", "sport=3000").Open())
		}

		k.DeletePod("default/web-n1").Cordon(holder)
		// their source ports were translated
		suite.ExpectEach([]tank.Socket{open[2], open[1]}, leaveVia(k, ip, standby(holder)))
	})

	DescribeTable("the server can send first after the holder",
		func(cause func(k *tank.Tank, holder string) *tank.Tank) {
			k := cluster("datapath=kernel").Apply(pool, web)
			holder := k.Holder(ip)
			k.Do("open call default/web-n1 -> ext sport=3000")

			cause(k, holder)
			awaitFailover(k, ip, standby(holder))
			k.Do("send call from=server expect ok")
		},
		Entry("is cordoned", (*tank.Tank).Cordon),
		Entry("is powered off", (*tank.Tank).PowerOff),
	)
})
