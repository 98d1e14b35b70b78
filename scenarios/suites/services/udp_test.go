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

// dns is the format of a UDP Service with every kind of address. Its argument is the externalTrafficPolicy.
var dns = service("type: LoadBalancer, externalTrafficPolicy: %s, externalIPs: [192.0.2.20], "+selector+
	", ports: [{port: 53, protocol: UDP, targetPort: 5353, nodePort: 30053}]") +
	"status: {loadBalancer: {ingress: [{ip: 192.0.2.10}]}}\n"

// senders returns UDP senders that cover all addresses of the Service dns. Each has a fixed source port, so conntrack
// treats all of its datagrams as one flow.
func senders(k *tank.Tank) []tank.Connection {
	return []tank.Connection{
		k.Connection("default/c3", vip+":53/udp", "sport=3000"),
		k.Connection("node/n3", vip+":53/udp", "sport=3001"),
		k.Connection("default/c3", "node/n3:30053/udp", "sport=3002"),
		k.Connection("ext", "node/n1:30053/udp", "sport=3003"),
		k.Connection("ext", "192.0.2.10:53/udp", "sport=3004", "next=n1"),
		k.Connection("ext", "192.0.2.20:53/udp", "sport=3005", "next=n1"),
	}
}

var _ = harness.Describe("A UDP flow to any address of a Service", func() {
	DescribeTable("moves off a removed endpoint",
		func(before, after []string) {
			k := cluster(proxyAll).Apply(fmt.Sprintf(dns, "Cluster")).UnlabelPod("default/b", "app")
			suite.ExpectEach(senders(k), tank.BeAnsweredBy("default/a"))

			k.Do(before...).LabelPod("default/b", tank.Labels{"app": "web"}).UnlabelPod("default/a", "app")
			k.Advance(time.Second).Do(after...)
			suite.ExpectEach(senders(k), tank.BeAnsweredBy("default/b"))
		},
		Entry("at once", nil, nil),
		Entry("if the agents were down", []string{"agent * kill"}, []string{"agent * start"}),
	)

	It("is served if it began before the Service, or before its first endpoint", SpecPriority(1), func() {
		k := cluster(proxyAll).SetPodReady("default/a", false).SetPodReady("default/b", false)
		for _, s := range senders(k) {
			Expect(s.Try().Verdict).NotTo(Equal("ok"))
		}
		k.Apply(fmt.Sprintf(dns, "Cluster"))
		suite.ExpectEach(senders(k), tank.BeRejected())
		k.SetPodReady("default/b", true)
		suite.ExpectEach(senders(k), tank.BeAnsweredBy("default/b"))
	})

	It("keeps its endpoint when another one comes, and when the agents restart", func() {
		k := cluster(proxyAll).Apply(fmt.Sprintf(dns, "Cluster")).SetPodReady("default/a", false)
		suite.ExpectEach(senders(k), tank.BeAnsweredBy("default/b"))
		k.SetPodReady("default/a", true).Settle().RestartAgent("*")
		suite.ExpectEach(senders(k), tank.BeAnsweredBy("default/b"))
	})

	It("keeps its endpoint while that terminates and still serves", func() {
		k := cluster(proxyAll).Apply(fmt.Sprintf(dns, "Cluster")).SetPodReady("default/b", false)
		suite.ExpectEach(senders(k), tank.BeAnsweredBy("default/a"))
		k.SetPodReady("default/b", true).TerminatePod("default/a")
		suite.ExpectEach(senders(k), tank.BeAnsweredBy("default/a"))
		k.DeletePod("default/a")
		suite.ExpectEach(senders(k), tank.BeAnsweredBy("default/b"))
	})

	It("ends when its node port or its external address is taken away", func() {
		k := cluster(proxyAll).Apply(fmt.Sprintf(dns, "Cluster"))
		all := senders(k)
		suite.ExpectEach(all, tank.BeAnswered())

		k.Apply(service(selector + ", ports: [{port: 53, protocol: UDP, targetPort: 5353}]"))
		suite.ExpectEach(all[:2], tank.BeAnswered())
		suite.ExpectEach(all[2:], Not(tank.BeAnswered()))
	})

	It("moves to the next endpoint of the same node if the external policy is Local", func() {
		k := cluster(proxyAll).Apply(fmt.Sprintf(dns, "Local"))
		outside := senders(k)[3:]
		suite.ExpectEach(outside, tank.Experience("backend=default/a source=ext"))

		k.CreatePod("default/new", "n1", server...).SetPodReady("default/a", false)
		suite.ExpectEach(outside, tank.Experience("backend=default/new source=ext"))
	})
})
