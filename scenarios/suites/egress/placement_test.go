package egress

import (
	"slices"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/tank"
)

const partner = `
	apiVersion: crd.antrea.io/v1beta1
	kind: Egress
	metadata: {name: partner}
	spec:
	  appliedTo: {podSelector: {matchLabels: {app: web}}}
	  egressIP: 172.18.0.60
	  to: [{cidr: 172.18.0.0/24, except: [172.18.0.101/32]}]
`

var _ = Describe("With the recommended settings", func() {
	safe := slices.Concat(quickTimers, []string{"failback=false", "strictEgress=true"})

	It("an Egress IP stays with its new holder when the old one has rebooted", func() {
		k := cluster(safe...).Apply(pool, web)
		first := k.Holder(ip)
		k.PowerOff(first)
		awaitFailover(k, ip, standby(first))
		k.PowerOn(first).Settle().Advance(3 * time.Second)
		Expect(k.Holders(ip)).To(ConsistOf(standby(first)))
		expectLeaving(k, ip, standby(first))
	})

	It("a selected Pod is silent while no node may hold its Egress IP", func() {
		k := cluster(safe...).Apply(pool, web).Settle()
		k.UnlabelNode("n2", "egress").UnlabelNode("n3", "egress")
		Expect(k.Connection("default/web-n1", "ext")).To(tank.BeDropped())
		Expect(k.Connection("default/other", "ext")).To(tank.ArriveFrom("node/n1"))
	})
})

var _ = It("A drain keeps connections whose source port is translated, on the kernel datapath", func() {
	k := cluster("datapath=kernel").Apply(pool, web)
	holder := k.Holder(ip)
	var sockets []tank.Socket
	for _, node := range nodes {
		sockets = append(sockets, k.Connection("default/web-"+node, "ext", "sport=3000").Open())
	}
	sockets = sockets[1:] // these two have found the port taken
	k.DeletePod("default/web-n1").Cordon(holder)
	for _, s := range slices.Backward(sockets) {
		Expect(s).To(tank.Experience("source=" + ip + " via=" + standby(holder)))
	}
})

var _ = It("An Egress for a network wins over an older one for all destinations", func() {
	k := cluster().AddExternal("bank").AddAddress("n1", staticIP).Apply(pool, web).Settle()
	k.Advance(2 * time.Second).Apply(partner)
	Expect(k.Connection("default/web-n2", "bank")).To(tank.ArriveFrom(staticIP))
	Expect(k.Connection("default/web-n2", "ext")).To(tank.ArriveFrom(ip))
})
