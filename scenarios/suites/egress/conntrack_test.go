package egress

import (
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

var _ = harness.Describe("A UDP flow that keeps sending", func() {
	It("follows its node to another address", func() {
		k := cluster()
		flow := k.Connection("default/other", "ext:8080/udp", "sport=3000")
		Expect(flow).To(tank.ArriveFrom("node/n1"))

		k.SetNodeIP("n1", "172.18.0.31").Advance(10 * time.Second)
		Expect(flow).To(tank.ArriveFrom("172.18.0.31"))
	})

	DescribeTable("is translated again if it began while the nat table was empty",
		func(pod, source string) {
			k := cluster().AddAddress("n1", staticIP).Apply(static)
			Expect(k.Connection(pod, "ext")).To(tank.ArriveFrom(source))

			k.Do("agent n1 pause", "host n1 : iptables -t nat -F",
				"probe "+pod+" -> ext:8080/udp sport=3000 expect ok|drop source="+pod, "agent n1 resume")
			Expect(k.Connection(pod, "ext:8080/udp", "sport=3000")).To(tank.ArriveFrom(source))
		},
		Entry("without an Egress", "default/other", "node/n1"),
		Entry("with an Egress IP on its own node", "default/web-n1", staticIP),
		Entry("with an Egress IP on another node", "default/web-n2", staticIP),
	)
})
