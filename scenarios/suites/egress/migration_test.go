package egress

import (
	"slices"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	"github.com/onsi/gomega/types"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

const ip, staticIP = "172.18.0.50", "172.18.0.60"

// external is the scenario step that adds the host ext. That host finds an Egress IP only by ARP, so its replies depend
// on the holder's announcements.
const external = "external ext next=none"

// maxEgressIPs is the annotation that limits the addresses of a node. With 0, it drains the node.
const maxEgressIPs = "node.antrea.io/max-egress-ips"

const pool = `
	apiVersion: crd.antrea.io/v1beta1
	kind: ExternalIPPool
	metadata: {name: pool}
	spec:
	  ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}]
	  nodeSelector: {matchLabels: {egress: "yes"}}
`

const poolV6 = `
	apiVersion: crd.antrea.io/v1beta1
	kind: ExternalIPPool
	metadata: {name: pool}
	spec:
	  ipRanges: [{start: "fd00:18::50", end: "fd00:18::59"}]
	  nodeSelector: {matchLabels: {egress: "yes"}}
`

const web = `
	apiVersion: crd.antrea.io/v1beta1
	kind: Egress
	metadata: {name: web}
	spec: {appliedTo: {podSelector: {matchLabels: {app: web}}}, externalIPPool: pool}
`

const static = `
	apiVersion: crd.antrea.io/v1beta1
	kind: Egress
	metadata: {name: web}
	spec: {appliedTo: {podSelector: {matchLabels: {app: web}}}, egressIP: 172.18.0.60}
`

const wholeCluster = `
	apiVersion: crd.antrea.io/v1beta1
	kind: Egress
	metadata: {name: all}
	spec: {appliedTo: {namespaceSelector: {}}, egressIP: 172.18.0.60}
`

var (
	egressNodeLabels = tank.Labels{"egress": "yes"}
	selected         = tank.Labels{"app": "web"}
	nodes            = []string{"n1", "n2", "n3"}
)

// failoverTimeout is the longest that a spec waits for an address to move.
const failoverTimeout = 30 * time.Second

// arpContention is how long other machines may still send to the node of a dead agent, whose kernel keeps answering ARP
// requests. The new holder repeats its announcement every 5 s.
const arpContention = 6 * time.Second

// quickTimers are settings that detect a dead agent, and a node's return, sooner. On real nodes these waits take real
// time.
var quickTimers = []string{"memberTimeout=4s", "memberRejoin=1s", "agentGrace=0s"}

// cluster starts three nodes, of which n2 and n3 may hold Egress IPs, and an external host. Each node has a Pod that
// the Egress selects, and n1 also has a Pod that it does not select.
//
//	              ext
//	┌──────────────┼──────────────┐
//	n1            n2 (egress)    n3 (egress)
//	web-n1,other  web-n2         web-n3
func cluster(settings ...string) *tank.Tank {
	GinkgoHelper()
	k := harness.Start(tank.Nodes(nodes...), tank.With(settings...)).Do(external)
	for _, node := range nodes {
		k.CreatePod("default/web-"+node, node, selected)
	}
	k.CreatePod("default/other", "n1")
	return k.LabelNode("n2", egressNodeLabels).LabelNode("n3", egressNodeLabels).Settle()
}

// standby returns whichever of n2 and n3 is not holder.
func standby(holder string) string { return map[string]string{"n2": "n3", "n3": "n2"}[holder] }

// statusNode returns status.egressNode of the Egress web.
func statusNode(k *tank.Tank) string {
	GinkgoHelper()
	e, err := k.CRDClient().Egresses().Get(GinkgoT().Context(), "web", metav1.GetOptions{})
	Expect(err).NotTo(HaveOccurred())
	return e.Status.EgressNode
}

func annotate(k *tank.Tank, node string) *tank.Tank   { return k.AnnotateNode(node, maxEgressIPs, "0") }
func unannotate(k *tank.Tank, node string) *tank.Tank { return k.UnannotateNode(node, maxEgressIPs) }
func unlabel(k *tank.Tank, node string) *tank.Tank    { return k.UnlabelNode(node, "egress") }
func relabel(k *tank.Tank, node string) *tank.Tank    { return k.LabelNode(node, egressNodeLabels) }

// awaitFailover advances time until the status of the Egress names node, and asserts that node holds address.
func awaitFailover(k *tank.Tank, address, node string) {
	GinkgoHelper()
	Expect(func() string { return statusNode(k) }).To(k.Within(failoverTimeout, Equal(node)))
	Expect(k.Holders(address)).To(ContainElement(node))
}

// leaveVia matches a connection that leaves the cluster through the node holder, with address as its source.
func leaveVia(k *tank.Tank, address, holder string) types.GomegaMatcher {
	m := tank.Experience("source=" + address + " via=" + holder)
	if suite.Simulated() {
		return m
	}
	// On real nodes, the old holder may answer an ARP request after the new holder's first announcement. The next
	// announcement corrects that.
	return k.Within(arpContention, m)
}

// expectLeaving asserts that the selected Pods leave through holder with address, that the unselected Pod leaves with
// its node's address, and that the status names holder. It skips the Pods on the nodes in down.
func expectLeaving(k *tank.Tank, address, holder string, down ...string) {
	GinkgoHelper()
	Expect(k.Connection("default/other", "ext")).To(tank.ArriveFrom("node/n1"))
	for _, node := range nodes {
		if !slices.Contains(down, node) {
			Expect(k.Connection("default/web-"+node, "ext")).To(leaveVia(k, address, holder))
		}
	}
	Expect(statusNode(k)).To(Equal(holder))
}

var _ = harness.Describe("An Egress IP from a pool", func() {
	DescribeTable("moves to the other node",
		func(cause func(k *tank.Tank, holder string) *tank.Tank) {
			k := cluster().Apply(pool, web)
			holder := k.Holder(ip)
			expectLeaving(k, ip, holder)
			cause(k, holder)
			Expect(k.Address(ip)).To(tank.BeHeldBy(standby(holder)))
			expectLeaving(k, ip, standby(holder))
		},
		Entry("when its node is cordoned", (*tank.Tank).Cordon),
		Entry("when its node loses the label", unlabel),
		Entry("when its node gets the drain annotation", annotate),
	)

	DescribeTable("fails over when its node is powered off, and other Pods lose nothing",
		func(family, pool, address string) {
			k := cluster(family).Apply(pool, web)
			holder := k.Holder(address)
			expectLeaving(k, address, holder)
			other := k.Connection("default/other", "ext").Stream("every=100ms")
			k.PowerOff(holder)
			awaitFailover(k, address, standby(holder))
			expectLeaving(k, address, standby(holder), holder)
			Expect(other).To(tank.ArriveFrom("node/n1"))
		},
		Entry("with IPv4", harness.Core, "ip=v4", pool, ip),
		Entry("with IPv6", "ip=v6", poolV6, "fd00:18::50"),
	)

	// The dead agent cannot remove the address, so only the path shows that traffic has moved.
	It("moves when its agent dies and the kernel still answers", func() {
		k := cluster(quickTimers...).Apply(pool, web)
		holder := k.Holder(ip)
		expectLeaving(k, ip, holder)
		k.KillAgent(holder)
		awaitFailover(k, ip, standby(holder))
		k.Advance(arpContention)
		expectLeaving(k, ip, standby(holder), holder)
	})

	It("moves long before the timeout when its agent stops with leaveOnStop", func() {
		k := cluster("memberTimeout=10m", "leaveOnStop=true").Apply(pool, web)
		holder := k.Holder(ip)
		k.StopAgent(holder)
		awaitFailover(k, ip, standby(holder))
		Expect(k.Address(ip)).To(tank.BeHeldBy(standby(holder)))
		expectLeaving(k, ip, standby(holder), holder)
	})

	It("stays where it is while its agent restarts, and loses nothing", func() {
		k := cluster().Apply(pool, web)
		holder := k.Holder(ip)
		stream := k.Connection("default/web-n1", "ext").Stream("every=100ms")
		k.RestartAgent(holder)
		Expect(stream).To(tank.ArriveFrom(ip))
		Expect(k.Address(ip)).To(tank.BeHeldBy(holder))
		expectLeaving(k, ip, holder)
	})

	It("is on no node while none may hold it, and without strictEgress Pods use their node's address", func() {
		k := cluster("strictEgress=false").Apply(pool, web)
		expectLeaving(k, ip, k.Holder(ip))
		k.UnlabelNode("n2", "egress").UnlabelNode("n3", "egress")
		Expect(k.Address(ip)).To(tank.BeHeldBy())
		Expect(statusNode(k)).To(BeEmpty())
		for _, node := range nodes {
			Expect(k.Connection("default/web-"+node, "ext")).To(tank.ArriveFrom("node/" + node))
		}
		k.Do("expect-status egress web condition.IPAssigned=False").LabelNode("n1", egressNodeLabels)
		expectLeaving(k, ip, "n1")
	})

	It("fails over during a partition, and has one holder afterwards", SpecPriority(1), func() {
		k := cluster(quickTimers...).Apply(pool, web)
		holder := k.Holder(ip)
		k.Isolate(holder)
		awaitFailover(k, ip, standby(holder))
		expectLeaving(k, ip, standby(holder), holder)
		k.Heal()
		Expect(k.Address(ip)).To(k.Within(2*failoverTimeout, tank.BeHeldBy("n2", "n3")))
		k.Advance(arpContention)
		expectLeaving(k, ip, k.Holder(ip))
	})

	DescribeTable("after a reboot of its first holder",
		func(failback string, wanted func(first string) string) {
			k := cluster(append([]string{failback}, quickTimers...)...).Apply(pool, web)
			first := k.Holder(ip)
			awaitFailover(k.PowerOff(first), ip, standby(first))
			k.PowerOn(first).Settle().Advance(3 * time.Second)
			Expect(k.Address(ip)).To(tank.BeHeldBy(wanted(first)))
			expectLeaving(k, ip, wanted(first))
		},
		Entry("stays with the second", "failback=false", standby),
		Entry("returns with failback", "failback=true", func(first string) string { return first }),
	)

	It("keeps a selected Pod silent with strictEgress, while no node may hold it", func() {
		k := cluster("strictEgress=true").Apply(pool, web)
		stream := k.Connection("default/web-n1", "ext").Stream("every=100ms")
		k.UnlabelNode("n2", "egress").UnlabelNode("n3", "egress")
		Expect(k.Connection("default/web-n1", "ext")).To(tank.BeDropped())
		Expect(k.Connection("default/other", "ext")).To(tank.ArriveFrom("node/n1"))
		k.NoOp(func() { Expect(stream).To(tank.OnlyArriveFrom(ip)) }) // the outage is meant to last
	})

	It("moves to a node that joins the pool later", func() {
		k := cluster().Apply(pool, web).Settle().AddNode("n4", egressNodeLabels).Settle().Cordon("n2").Cordon("n3")
		awaitFailover(k, ip, "n4")
		expectLeaving(k, ip, "n4")
	})

	It("is used by a Pod only while the Pod has the label", func() {
		k := cluster().Apply(pool, web)
		expectLeaving(k, ip, k.Holder(ip))
		k.LabelPod("default/other", selected)
		Expect(k.Connection("default/other", "ext")).To(tank.ArriveFrom(ip))
		k.UnlabelPod("default/other", "app")
		expectLeaving(k, ip, k.Holder(ip))
	})

	It("is released with its Egress, and the next oldest Egress takes the Pods", func() {
		k := cluster().AddAddress("n2", staticIP).Apply(pool, web).Settle()
		k.Advance(2 * time.Second).Apply(wholeCluster) // ages are compared in whole seconds
		Expect(k.Connection("default/web-n1", "ext")).To(tank.ArriveFrom(ip))
		Expect(k.Connection("default/other", "ext")).To(tank.ArriveFrom(staticIP))
		k.Delete(web)
		Expect(k.Connection("default/web-n1", "ext")).To(tank.ArriveFrom(staticIP))
		Expect(k.Address(ip)).To(tank.BeHeldBy())
	})
})

var _ = harness.Describe("A static Egress IP", func() {
	It("follows the administrator from node to node, and Pods' traffic is dropped in between", func() {
		k := cluster().Apply(static)
		for _, node := range []string{"n1", "n3", "n1"} {
			Expect(k.Connection("default/web-n1", "ext")).To(tank.BeDropped())
			Expect(k.Connection("default/other", "ext")).To(tank.ArriveFrom("node/n1"))
			k.Do("expect-event egress web reason=AssignmentError").AddAddress(node, staticIP)
			expectLeaving(k, staticIP, node)
			k.RemoveAddress(node, staticIP)
		}
	})

	It("is replaced when the Egress is edited", func() {
		k := cluster().AddAddress("n1", staticIP).AddAddress("n2", "172.18.0.61").Apply(static)
		expectLeaving(k, staticIP, "n1")
		k.Patch("egress", "web", `{"spec":{"egressIP":"172.18.0.61"}}`)
		expectLeaving(k, "172.18.0.61", "n2")
	})
})
