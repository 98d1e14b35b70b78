package egress

import (
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

const partner = `
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: partner}
spec:
  appliedTo: {podSelector: {matchLabels: {app: web}}}
  egressIP: 172.18.0.60
  to: [{cidr: 172.18.0.0/24, except: [172.18.0.101/32, 172.18.0.103/32]}]
`

const paying = `
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: web}
spec: {appliedTo: {namespaceSelector: {matchLabels: {plan: paid}}}, externalIPPool: pool}
`

var _ = harness.Describe("An Egress", func() {
	DescribeTable("follows the labels of a Namespace",
		func(membership string) {
			k := cluster(membership).Apply(pool, paying).Do("namespace shop").CreatePod("shop/a", "n1")
			outside := k.Connection("shop/a", "ext")
			Expect(outside).To(tank.ArriveFrom("node/n1"))
			k.Do("namespace shop plan=paid")
			Expect(outside).To(tank.ArriveFrom(ip))
			k.Do("namespace shop plan=free")
			Expect(outside).To(tank.ArriveFrom("node/n1"))
		},
		Entry("if the agents select", "membership=local"),
		Entry("if the controller selects", "membership=egressgroup"),
	)

	It("applies to the new sandbox of a Pod, and not to the next Pod on its port", func() {
		k := cluster().Apply(pool, web).Settle().StopPod("default/web-n1").Settle().CreatePod("default/next", "n1")
		Expect(k.Connection("default/next", "ext")).To(tank.ArriveFrom("node/n1"))
		k.StartPod("default/web-n1")
		expectLeaving(k, ip, k.Holder(ip))
	})

	It("applies to a UDP flow that repeats the addresses and ports of a deleted Pod's flow", func() {
		k := cluster().AddAddress("n1", staticIP).Apply(static).CreatePod("default/a", "n1", tank.PodIP("10.10.1.200"))
		Expect(k.Connection("default/a", "ext:8080/udp", "sport=3000")).To(tank.ArriveFrom("node/n1"))
		k.DeletePod("default/a").Settle().CreatePod("default/b", "n1", selected, tank.PodIP("10.10.1.200"))
		Expect(k.Connection("default/b", "ext:8080/udp", "sport=3000")).To(tank.ArriveFrom(staticIP))
	})

	It("applies to a Pod's new sandbox while the old one awaits its deletion", func() {
		k := cluster().AddAddress("n1", staticIP).Apply(wholeCluster).Settle()
		k.Do("cni add old default/db-0 node=n1 expect ok", "cni add new default/db-0 node=n1 expect ok")
		Expect(k.Connection("default/db-0", "ext")).To(tank.ArriveFrom(staticIP))
		k.Do("cni del old default/db-0 node=n1 expect ok")
	})

	It("leaves the traffic to Pods, Services, nodes and excepted networks alone", func() {
		k := cluster("exceptCIDRs=172.18.0.102/32").AddExternal("near").Apply(pool, web, `
			apiVersion: v1
			kind: Service
			metadata: {name: web}
			spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}`).AddNode("n4")
		Expect(k.Connection("default/web-n1", "default/web-n2")).To(tank.ArriveFrom("default/web-n1"))
		Expect(k.Connection("default/web-n1", "svc/default/web")).To(tank.Experience("source!=" + ip))
		for _, to := range []string{"node/n2", "node/n4", "near"} {
			Expect(k.Connection("default/web-n1", to)).To(tank.ArriveFrom("node/n1"))
		}
		Expect(k.Connection("default/web-n1", "ext")).To(tank.ArriveFrom(ip))
	})

	It("for a network wins over an older one for all destinations", func() {
		k := cluster().AddExternal("bank").AddExternal("shop").AddAddress("n1", staticIP).Apply(pool, web).Settle()
		k.Advance(2 * time.Second).Apply(partner)
		Expect(k.Connection("default/web-n2", "bank")).To(tank.ArriveFrom(staticIP))
		for _, excepted := range []string{"ext", "shop"} {
			Expect(k.Connection("default/web-n2", excepted)).To(tank.ArriveFrom(ip))
		}
	})

	It("follows its pool to other nodes and other addresses", func() {
		k := cluster().Apply(pool, web).Settle().LabelNode("n1", tank.Labels{"egress": "edge"})
		k.Patch("externalippool", "pool", `{"spec":{"nodeSelector":{"matchLabels":{"egress":"edge"}}}}`)
		Expect(k.Address(ip)).To(tank.BeHeldBy("n1"))
		expectLeaving(k, ip, "n1")

		k.Patch("egress", "web", `{"spec":{"egressIP":"172.18.0.55"}}`)
		Expect(k.Address(ip)).To(tank.BeHeldBy())
		expectLeaving(k, "172.18.0.55", "n1")
	})

	It("gives up its address if it was deleted while the holder's agent was down", func() {
		k := cluster().Apply(pool, web)
		holder := k.Holder(ip)
		k.KillAgent(holder).Delete(web).Advance(time.Second).StartAgent(holder)
		Expect(k.Address(ip)).To(tank.BeHeldBy())
		for _, node := range nodes {
			Expect(k.Connection("default/web-"+node, "ext")).To(tank.ArriveFrom("node/" + node))
		}
	})

	It("works again after Open vSwitch has restarted on every node", func() {
		k := cluster().Apply(pool, web)
		for _, node := range nodes {
			k.Settle().RestartOVS(node)
		}
		k.Advance(arpContention)
		expectLeaving(k, ip, k.Holder(ip))
	})
})
