package services

import (
	"strings"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

// endpointOf opens the connection, and returns the NAMESPACE/NAME of the Pod that answers.
func endpointOf(c tank.Connection) string {
	GinkgoHelper()
	backends := c.Try().Backends
	Expect(backends).To(HaveLen(1))
	pod, _, _ := strings.Cut(backends[0], ":")
	return pod
}

var _ = harness.Describe("A Service with session affinity", func() {
	const affinity = "sessionAffinity: ClientIP, "

	It("keeps a busy client on its endpoint for longer than the timeout", func() {
		const timeout = "sessionAffinityConfig: {clientIP: {timeoutSeconds: 8}}, "
		k := cluster().Apply(service(affinity + timeout + selector + ", " + port80)).Settle()
		connection := k.Connection("default/c3", vip+":80")
		// The client is bound to the endpoint that the hash of its address does not choose.
		hashed := endpointOf(connection)
		k.SetPodReady(hashed, false).Settle()
		bound := endpointOf(connection)
		Expect(bound).NotTo(Equal(hashed))
		k.Advance(2*time.Second).SetPodReady(hashed, true)
		for range 6 {
			Expect(connection).To(tank.BeAnsweredBy(bound))
			k.Advance(2 * time.Second)
		}
		k.Advance(9 * time.Second)
		Expect(endpointOf(connection)).To(Equal(hashed))
	})

	DescribeTable("leaves a former endpoint after a restart, although another watch hangs",
		func(kind string) {
			k := cluster().SetPodReady("default/b", false).Apply(service(affinity + selector + ", " + port80))
			connection := k.Connection("default/c3", vip+":80")
			Expect(connection).To(tank.BeAnsweredBy("default/a"))
			k.KillAgent("n3").SetPodReady("default/b", true).LabelPod("default/a", tank.Labels{"app": "other"})
			k.Do("watch n3 hold " + kind).StartAgent("n3").Advance(5 * time.Second)
			Expect(connection).To(tank.BeAnsweredBy("default/b"))
			k.Do("watch n3 release")
		},
		Entry("that of Egresses", "egress"),
		Entry("that of Namespaces", "namespace"),
	)
})
