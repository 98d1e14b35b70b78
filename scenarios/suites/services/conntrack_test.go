package services

import (
	"fmt"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

var _ = harness.Describe("A UDP flow whose first datagram went astray", func() {
	It("is served once its node knows the Node of the endpoint", func() {
		k := cluster(proxyAll).Apply(fmt.Sprintf(dns, "Cluster"))
		k.SetPodReady("default/a", false).SetPodReady("default/b", false).Settle()
		k.Do("watch * hold node").AddNode("n4").CreatePod("default/late", "n4", server...)
		suite.ExpectEach(senders(k), Not(tank.BeAnswered()))

		k.Do("watch * release").Advance(2 * time.Second)
		suite.ExpectEach(senders(k), tank.BeAnsweredBy("default/late"))
	})

	It("is served once the agent has repaired the rules for node ports", func() {
		k := cluster(proxyAll).Apply(fmt.Sprintf(dns, "Cluster")).Settle()
		k.Do("agent n1 pause", "host n1 : iptables -t nat -F TOWTANK-PREROUTING",
			"probe ext -> node/n1:30053/udp sport=3000 expect reject", "agent n1 resume").Advance(time.Second)
		Expect(k.Connection("ext", "node/n1:30053/udp", "sport=3000")).To(tank.BeAnswered())
	})
})
