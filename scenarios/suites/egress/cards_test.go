package egress

import (
	"fmt"
	"strings"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

const publicIP = "172.20.0.50"

// publicPool lies in the subnet of the second card, and selects all nodes.
const publicPool = `
	apiVersion: crd.antrea.io/v1beta1
	kind: ExternalIPPool
	metadata: {name: pool}
	spec: {ipRanges: [{start: 172.20.0.50, end: 172.20.0.59}], nodeSelector: {}}
`

// twoCards starts a cluster in which n2 and n3 have a second card with the host neighbour, and a strict rp_filter.
// Their default route uses the named card, and leads to the host far.
func twoCards(defaultRoute string) *tank.Tank {
	gateways := nodes[1:]
	k := harness.Start(tank.Nodes(nodes...), tank.With("nics=2"), tank.With(quickTimers...))
	k.AddNetwork(tank.Network{
		Name: "public", CIDR: "172.20.0.0/24", Nodes: gateways, DefaultRoute: defaultRoute,
		Hosts: []string{"neighbour"},
	})
	k.AddNetwork(tank.Network{Name: "internet", CIDR: "198.51.100.0/24", Hosts: []string{"far"}})
	for _, node := range gateways {
		k.Do(fmt.Sprintf("host %s : sysctl -w net.ipv4.conf.all.rp_filter=1", node))
	}
	return k.CreatePod("default/web-n1", "n1", selected).Settle()
}

var _ = harness.Describe("An Egress on gateways with two cards", func() {
	for _, card := range []string{"eth0", "eth1"} {
		It("moves between the public cards with its connections, with the default route on "+card, func() {
			k := twoCards(card).Apply(publicPool, web)
			holder := k.Holder(publicIP)
			Expect(holder).To(BeElementOf(nodes[1:]))
			var open []tank.Socket
			for _, to := range []string{"neighbour:8080/tcp", "far:8080/tcp", "far:8080/udp"} {
				open = append(open, k.Connection("default/web-n1", to, "sport=3000").Open())
			}
			suite.ExpectEach(open, leaveVia(k, publicIP, holder))

			k.Cordon(holder)
			Expect(k.Address(publicIP)).To(tank.BeHeldBy(standby(holder)))
			suite.ExpectEach(open, leaveVia(k, publicIP, standby(holder)))

			// The cordoned gateway ranks above n1, and the neighbours must learn that it has the address again.
			k.PowerOff(standby(holder)).Advance(3 * time.Second)
			Expect(k.Address(publicIP)).To(k.Within(failoverTimeout, tank.BeHeldBy(holder)))
			Expect(k.Connection("default/web-n1", "neighbour")).To(leaveVia(k, publicIP, holder))
		})
	}

	It("gets its replies on the private card, although the default route uses the public one", func() {
		k := twoCards("eth1").LabelNode("n2", egressNodeLabels).Apply(pool, web)
		Expect(k.Connection("default/web-n1", "far")).To(leaveVia(k, ip, "n2"))

		const subnetInfo = "subnetInfo: {gateway: 172.18.0.252, prefixLength: 16}\n\t  nodeSelector"
		k.Apply(strings.Replace(pool, "nodeSelector", subnetInfo, 1)).Settle().Do("partition n2/eth1 | *")
		Expect(k.Connection("default/web-n1", "far")).To(leaveVia(k, ip, "n2"))
	})
})
