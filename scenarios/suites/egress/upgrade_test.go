package egress

import (
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// In these specs, some agents speak the protocol level of an earlier release, as they do during each upgrade.
var _ = harness.Describe("An Egress in a cluster with mixed protocol levels", func() {
	BeforeEach(func() {
		if !suite.Simulated() {
			Skip("only the simulator has the step protocol")
		}
	})

	DescribeTable("keeps its holder and its connections through a rollback and an upgrade",
		func(level string) {
			k := cluster("failback=false").Apply(pool, web)
			holder := k.Holder(ip)
			open := openBoth(k, "default/web-n1", 3000)
			expectUndisturbed := func() {
				GinkgoHelper()
				Expect(k.Address(ip)).To(tank.BeHeldBy(holder))
				suite.ExpectEach(open, leaveVia(k, ip, holder))
			}

			for _, node := range nodes {
				k.Do("protocol " + node + " " + level).Settle()
				expectUndisturbed()
			}
			for _, node := range nodes {
				k.Do("agent " + node + " restart").Settle()
				expectUndisturbed()
			}
		},
		Entry("to version 0.5", "4"),
		Entry("to version 0.4", "3"),
	)

	DescribeTable("fails over between the levels",
		func(level string, isHolderOlder bool) {
			k := cluster("failback=false").Apply(pool, web)
			older := standby(k.Holder(ip))
			if isHolderOlder {
				older = k.Holder(ip)
			}
			holder := k.Do("protocol " + older + " " + level).Settle().Holder(ip)

			k.PowerOff(holder).Advance(3 * time.Second)
			expectLeaving(k, ip, standby(holder), holder)
		},
		Entry("from version 0.5", "4", true),
		Entry("to version 0.5", "4", false),
		Entry("from version 0.4", "3", true),
		Entry("to version 0.4", "3", false),
		Entry("to version 0.3", "2", false),
	)
})
