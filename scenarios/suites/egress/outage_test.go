package egress

import (
	"strings"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// These specs state the times in the sections Failover and Node maintenance of docs/plugin/egress.md, with the timers
// of a new installation.
var _ = Describe("The outage of an Egress", func() {
	BeforeEach(func() {
		if !suite.Simulated() {
			Skip("on real nodes, these times depend on the load of the machine")
		}
	})

	// expectOutage runs the steps, in which NODE stands for the holder of address. The address must move to the other
	// gateway, with an outage of at most limit for a client on n1.
	expectOutage := func(k *tank.Tank, address, target string, limit time.Duration, steps []string) {
		GinkgoHelper()
		holder := k.Holder(address)
		stream := k.Connection("default/web-n1", target).Stream("every=100ms")
		for _, step := range steps {
			k.Do(strings.ReplaceAll(step, "NODE", holder))
		}
		k.Advance(limit + time.Second)
		Expect(stream).To(tank.HaveOutageAtMost(limit))
		Expect(k.Connection("default/web-n1", target)).To(leaveVia(k, address, standby(holder)))
	}

	DescribeTable("lasts at most",
		func(limit time.Duration, steps ...string) {
			expectOutage(cluster().Apply(pool, web), ip, "ext", limit, steps)
		},
		Entry("20 ms if the holder is drained", 20*time.Millisecond, "node-drain NODE"),
		Entry("about a second if the holder loses power", 1500*time.Millisecond, "node-down NODE"),
		Entry("5 s if the holder's switch stops", 5*time.Second, "ovs NODE kill"),
		Entry("5 s if the holder reboots", 5*time.Second, "agent NODE stop", "advance 2s", "ovs NODE kill"),
	)

	DescribeTable("on gateways with two cards lasts at most",
		func(limit time.Duration, steps ...string) {
			k := harness.Start(tank.Nodes(nodes...), tank.With("nics=2"))
			k.AddNetwork(tank.Network{Name: "public", CIDR: "172.20.0.0/24", Nodes: nodes[1:], DefaultRoute: "eth1"})
			k.AddNetwork(tank.Network{Name: "internet", CIDR: "198.51.100.0/24", Hosts: []string{"far"}})
			k.CreatePod("default/web-n1", "n1", selected).Apply(publicPool, web).Settle().Advance(5 * time.Second)
			expectOutage(k, publicIP, "far", limit, steps)
		},
		Entry("5 s if the holder loses its link", 5*time.Second, "host NODE : ip link set eth1 down"),
		Entry("5 s if the holder loses its router", 5*time.Second, "partition NODE/eth1 | public"),
	)
})
