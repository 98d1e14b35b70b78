package egress

import (
	"fmt"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

const redIP, blueIP = "172.18.0.51", "172.18.0.52"

// team returns an Egress for the Pods with the label team=name, with an address of the pool.
func team(name, address string) string {
	return fmt.Sprintf(`
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: %s}
spec: {appliedTo: {podSelector: {matchLabels: {team: %[1]s}}}, externalIPPool: pool, egressIP: %q}
`, name, address)
}

// teams starts a cluster in which only n2 may hold Egress IPs. The teams red and blue each have a Pod on n1 and a Pod
// on n2.
func teams() *tank.Tank {
	GinkgoHelper()
	k := harness.Start().Do(external).LabelNode("n2", egressNodeLabels).Apply(pool)
	for _, name := range []string{"red", "blue"} {
		k.CreatePod("default/"+name+"-n1", "n1", tank.Labels{"team": name})
		k.CreatePod("default/"+name+"-n2", "n2", tank.Labels{"team": name})
	}
	return k
}

// expectTeam asserts that both Pods of the team name leave with address, or with their nodes' addresses if address is
// "".
func expectTeam(k *tank.Tank, name, address string) {
	GinkgoHelper()
	for _, node := range []string{"n1", "n2"} {
		want := tank.ArriveFrom("node/" + node)
		if address != "" {
			want = leaveVia(k, address, "n2")
		}
		Expect(k.Connection("default/"+name+"-"+node, "ext")).To(want)
	}
}

var _ = harness.Describe("Two Egresses", func() {
	It("trade their Pods, which never leave with a third address", func() {
		k := teams().Apply(team("red", redIP), team("blue", blueIP))
		stream := k.Connection("default/red-n1", "ext").Stream("every=100ms")

		for _, node := range []string{"n1", "n2"} {
			k.LabelPod("default/red-"+node, tank.Labels{"team": "blue"})
			k.LabelPod("default/blue-"+node, tank.Labels{"team": "red"})
		}
		expectTeam(k, "red", blueIP)
		expectTeam(k, "blue", redIP)
		Expect(stream).To(tank.OnlyArriveFrom(redIP, blueIP))
	})

	// A node tells its Egress IPs apart by a packet mark, and gives a freed mark to the next address.
	DescribeTable("trade their marks, and no Pod leaves with the address of the other, if they are created again",
		func(before, after []string) {
			k := teams().Apply(team("red", redIP)).Settle().Apply(team("blue", blueIP))
			red := k.Connection("default/red-n2", "ext").Stream("every=100ms")
			blue := k.Connection("default/blue-n1", "ext").Stream("every=100ms")

			k.Do(before...).Delete(team("red", redIP), team("blue", blueIP)).Advance(time.Second)
			k.Apply(team("blue", blueIP)).Advance(time.Second).Apply(team("red", redIP)).Do(after...)
			expectTeam(k, "red", redIP)
			expectTeam(k, "blue", blueIP)
			Expect(red).To(tank.OnlyArriveFrom(redIP, "node/n2"))
			Expect(blue).To(tank.OnlyArriveFrom(blueIP, "node/n1"))
		},
		Entry("in the other order", nil, nil),
		Entry("while the holder's agent is down", []string{"agent n2 kill"}, []string{"agent n2 start"}),
	)

	It("keep their addresses apart when the holder's agent restarts", func() {
		k := teams().Apply(team("red", redIP)).Settle().Apply(team("blue", blueIP)).Settle().Delete(team("red", redIP))
		blue := k.Connection("default/blue-n1", "ext").Stream("every=100ms")

		k.RestartAgent("n2").Apply(team("red", redIP))
		expectTeam(k, "red", redIP)
		Expect(blue).To(tank.ArriveFrom(blueIP))
	})

	It("share an address, which stays until both are deleted", func() {
		k := teams().Apply(team("red", redIP)).Settle().Apply(team("blue", redIP))
		expectTeam(k, "red", redIP)
		blue := k.Connection("default/blue-n1", "ext").Stream("every=100ms")

		k.Delete(team("red", redIP))
		expectTeam(k, "red", "")
		Expect(blue).To(tank.ArriveFrom(redIP))
		k.Delete(team("blue", redIP))
		Expect(k.Address(redIP)).To(tank.BeHeldBy())
	})

	It("get different addresses, even if the controller restarts between them", func() {
		k := teams().Apply(team("red", "")).Settle().StopAgent("controller").Apply(team("blue", ""))
		k.StartAgent("controller")
		expectTeam(k, "red", ip)
		expectTeam(k, "blue", "172.18.0.51")
	})

	It("spread over two nodes if each may hold only one address", func() {
		k := teams().Apply(team("red", redIP), team("blue", blueIP)).Settle().LabelNode("n1", egressNodeLabels)
		k.AnnotateNode("n1", maxEgressIPs, "1").AnnotateNode("n2", maxEgressIPs, "1")
		Expect([]string{k.Holder(redIP), k.Holder(blueIP)}).To(ConsistOf("n1", "n2"))
		Expect(k.Connection("default/red-n1", "ext")).To(leaveVia(k, redIP, k.Holder(redIP)))
		Expect(k.Connection("default/blue-n2", "ext")).To(leaveVia(k, blueIP, k.Holder(blueIP)))
	})
})
