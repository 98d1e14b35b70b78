package egress

import (
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

const other = `
	apiVersion: crd.antrea.io/v1beta1
	kind: Egress
	metadata: {name: other}
	spec: {appliedTo: {podSelector: {matchLabels: {app: other}}}, externalIPPool: pool}
`

// addDefaultRoutes makes the host ext the router of the given nodes.
func addDefaultRoutes(k *tank.Tank, nodes ...string) {
	for _, node := range nodes {
		k.Do("host " + node + " : ip route add default via 172.18.0.101")
	}
}

var _ = harness.Describe("The owner of an Egress IP", func() {
	It("keeps it and its connections while the other node loses its network and returns", func() {
		k := cluster(append([]string{"failback=false"}, quickTimers...)...).Apply(pool, web)
		holder := k.Holder(ip)
		open := openBoth(k, "default/web-n1", 3000)

		k.Isolate(standby(holder)).Advance(6 * time.Second)
		Expect(k.Address(ip)).To(tank.BeHeldBy(holder))
		k.Heal().Advance(3 * time.Second)
		Expect(k.Address(ip)).To(tank.BeHeldBy(holder))
		suite.ExpectEach(open, leaveVia(k, ip, holder))
	})

	It("hands it over with its connections when the cluster autoscaler announces a removal", func() {
		k := cluster().Apply(pool, web)
		holder := k.Holder(ip)
		open := openBoth(k, "default/web-n1", 3000)

		k.Patch("node", holder, `{"spec":{"taints":[{"key":"ToBeDeletedByClusterAutoscaler","effect":"NoSchedule"}]}}`)
		Expect(k.Address(ip)).To(tank.BeHeldBy(standby(holder)))
		suite.ExpectEach(open, leaveVia(k, ip, standby(holder)))
	})

	It("hands it over with its connections when it loses its router, but not when all nodes do", func() {
		k := cluster("failback=false")
		addDefaultRoutes(k, "n1", "n2", "n3")
		k.Apply(pool, web)
		holder := k.Holder(ip)
		open := openBoth(k, "default/web-n1", 3000)

		k.Do("partition " + holder + " | ext").Advance(5 * time.Second)
		Expect(k.Address(ip)).To(tank.BeHeldBy(standby(holder)))
		suite.ExpectEach(open, leaveVia(k, ip, standby(holder)))

		k.Do("partition n1,n2,n3 | ext").Advance(5 * time.Second)
		k.Do("partition " + standby(holder) + " | ext").Advance(3 * time.Second)
		Expect(k.Address(ip)).To(tank.BeHeldBy(standby(holder)))
		k.Heal()
	})

	It("keeps it and its connections when a restore of etcd names the former holder", func() {
		k := cluster("failback=false").Apply(pool, web)
		former := k.Holder(ip)
		k.BackUpAPI().Patch("node", former, `{"spec":{"unschedulable":true}}`)
		Expect(k.Address(ip)).To(tank.BeHeldBy(standby(former)))
		open := openBoth(k, "default/web-n1", 3000)

		k.RestoreAPI().Advance(6 * time.Second)
		Expect(k.Address(ip)).To(tank.BeHeldBy(standby(former)))
		suite.ExpectEach(open, leaveVia(k, ip, standby(former)))
	})

	It("keeps it while its Open vSwitch restarts slowly, if no other node can take it", func() {
		k := cluster("leaveOnStop=false").Apply(pool, web)
		holder := k.Holder(ip)
		unlabel(k, standby(holder)).Settle()

		k.Do("ovs " + holder + " kill")
		holders := func() []string { return k.Holders(ip) }
		Expect(holders).To(k.Throughout(6*time.Second, ConsistOf(holder)))
		k.Do("ovs " + holder + " start")
		expectLeaving(k, ip, holder)
	})

	It("gets the same address back when the pool is deleted and applied again", func() {
		const second = "172.18.0.51"
		k := cluster().Apply(pool, other).Settle().Apply(web)
		Expect(k.Connection("default/web-n1", "ext")).To(tank.ArriveFrom(second))

		k.Delete(other).Settle().Delete(pool).Settle().Apply(pool)
		Expect(k.Connection("default/web-n1", "ext")).To(tank.ArriveFrom(second))
	})
})
