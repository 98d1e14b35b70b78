package egress

import (
	"strings"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

// A plain reboot stops the agent and Open vSwitch in any order, while the machine still answers pings.
var _ = harness.Describe("A holder that reboots without a graceful shutdown", func() {
	start := func(traffic string) (k *tank.Tank, holder string) {
		GinkgoHelper()
		k = cluster("agentGrace=5m", "leaveOnStop=false", "failback=false", "traffic="+traffic)
		holder = k.Apply(pool, web).Holder(ip)
		expectLeaving(k, ip, holder)
		return k, holder
	}
	run := func(k *tank.Tank, holder string, steps []string) {
		GinkgoHelper()
		for _, step := range steps {
			k.Do(strings.ReplaceAll(step, "NODE", holder))
		}
	}

	for _, traffic := range []string{"encap", "hybrid"} {
		DescribeTable("loses its address within five seconds in the mode "+traffic+", if",
			func(steps ...string) {
				k, holder := start(traffic)
				run(k, holder, steps)
				k.Advance(5 * time.Second)
				Expect(statusNode(k)).To(Equal(standby(holder)))
				Expect(k.Connection("default/web-n1", "ext")).To(leaveVia(k, ip, standby(holder)))
			},
			Entry("the switch stops first", "ovs NODE kill", "agent NODE stop"),
			Entry("the agent stops first", "agent NODE stop", "advance 2s", "ovs NODE kill"),
			Entry("the agent is frozen", "agent NODE pause", "ovs NODE kill"),
			Entry("the switch stops during the grace", "agent NODE kill", "advance 20s", "ovs NODE kill"),
		)

		It("differs from a holder whose agent restarts slowly in the mode "+traffic, func() {
			k, holder := start(traffic)
			run(k, holder, []string{"agent NODE stop", "advance 20s"})
			Expect(k.Holders(ip)).To(ConsistOf(holder))
			run(k, holder, []string{"agent NODE start"})
			expectLeaving(k, ip, holder)
		})
	}
})
