package egress

import (
	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/tank"
)

var _ = DescribeTable("An Egress IP leaves the node that has it", Label("live"),
	func(step func(holder string) string) {
		k := tank.Start(GinkgoT(), tank.Nodes("n1", "n2", "n3"))
		k.Do("label node/n2 egress=yes", "external ext", "pod default/web node=n1 app=web").Apply(pool, web).Settle()
		outside := k.Connection("default/web", "ext")
		Expect(outside).To(And(tank.ArriveFrom(ip), tank.Experience("ok via=n2")))

		k.Do("label node/n3 egress=yes", step("n2")).Settle()
		Expect(outside).To(And(tank.ArriveFrom(ip), tank.Experience("ok via=n3")))
	},
	Entry("without its label", func(n string) string { return "label node/" + n + " egress-" }),
	Entry("with a cordon", Label("maintenance"),
		func(n string) string { return "patch node " + n + ` {"spec":{"unschedulable":true}}` }),
)
