package egress

import (
	"fmt"
	"slices"
	"strings"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// outage is a way to make a node ineligible for Egress IPs (begin), and to undo that (end).
type outage struct {
	name         string
	begin, end   func(k *tank.Tank, node string) *tank.Tank
	disablesPods bool // the node's Pods cannot use the Egress during the outage
}

var outages = []outage{
	{"cordoning", (*tank.Tank).Cordon, (*tank.Tank).Uncordon, false},
	{"annotating", annotate, unannotate, false},
	{"unlabelling", unlabel, relabel, false},
	{"killing the agent of", (*tank.Tank).KillAgent, (*tank.Tank).StartAgent, true},
	{"powering off", (*tank.Tank).PowerOff, (*tank.Tank).PowerOn, true},
}

// migration is the state of the replay. Its Egress has a pool that selects all nodes except n1, and at least one of
// these nodes always stays healthy.
type migration struct {
	harness.Variant
	k      *tank.Tank
	replay *suite.Replay

	ips           []string // the Egress IP of each IP family
	publicHosts   []string // the host behind the second card in each IP family, if there are such hosts
	holder        string   // the holder at the last check
	healthy       []string // the pool's nodes that have had no outage since the last check
	outageByNode  map[string]outage
	extra         int             // the numeric suffix of the extra Pod, which replacePod replaces
	extraSelected bool            // whether the Egress selects the extra Pod
	open          [][]tank.Socket // for each IP family
}

// takeOut returns a replay change that begins outage o on the holder, or on another healthy node if the holder already
// has an outage.
func (m *migration) takeOut(o outage) func() {
	return func() {
		if len(m.healthy) == 1 {
			m.repair()
			m.check()
		}
		node := m.holder
		if !slices.Contains(m.healthy, node) {
			node = suite.Pick(m.replay, m.healthy...)
		}
		By(o.name + " " + node)
		m.healthy = slices.DeleteFunc(m.healthy, func(n string) bool { return n == node })
		m.outageByNode[node] = o
		o.begin(m.k, node)
	}
}

func (m *migration) repair() {
	for _, node := range m.Nodes() {
		if o, is := m.outageByNode[node]; is {
			By("repairing " + node)
			delete(m.outageByNode, node)
			o.end(m.k, node)
		}
	}
}

func (m *migration) extraPod() string { return fmt.Sprint("default/extra", m.extra) }

// replacePod replaces the extra Pod with a new Pod at the same address, unless an IPPool chooses the address. The
// Egress selects the new Pod only if it did not select the old Pod.
func (m *migration) replacePod() {
	m.k.DeletePod(m.extraPod())
	m.extra++
	m.extraSelected = !m.extraSelected
	options := []tank.PodOption{tank.Labels{"app": map[bool]string{true: "web", false: "other"}[m.extraSelected]}}
	if !m.Has(harness.IPPools) {
		for _, ip := range m.Each("10.10.1.200", "fd00:10:1::200") {
			options = append(options, tank.PodIP(ip))
		}
	}
	m.k.CreatePod(m.extraPod(), "n1", options...)
}

// hasTunnels reports whether Pods can use an Egress IP on another node.
func (m *migration) hasTunnels() bool { return m.Traffic != "noEncap" }

func (m *migration) check() {
	k := m.k
	m.healthy = slices.DeleteFunc(m.Nodes()[1:], func(node string) bool { return m.outageByNode[node].name != "" })
	k.Advance(time.Second).SettleWithin(2 * time.Minute)
	inStatus := func() string { return statusNode(k) }
	Expect(inStatus).To(k.Within(failoverTimeout, BeElementOf(m.healthy)))
	k.Advance(arpContention).Settle()
	m.holder = inStatus()
	Expect(m.holder).To(BeElementOf(m.healthy))
	for i, family := range m.Families() {
		m.checkFamily(family, m.ips[i], m.open[i])
	}
	for i, host := range m.publicHosts {
		Expect(k.Connection("default/web-"+m.holder, host)).To(k.Within(arpContention, tank.ArriveFrom(m.ips[i])))
	}
}

// checkFamily checks the new and the open connections of the IP family that has the Egress IP ip.
func (m *migration) checkFamily(family, ip string, open []tank.Socket) {
	k := m.k
	throughHolder := leaveVia(k, ip, m.holder)
	if len(k.Holders(ip)) > 1 { // the node of a dead agent answers ARP requests too, until the next announcement
		throughHolder = k.Within(arpContention, tank.Experience("source="+ip+" via="+m.holder))
	}
	from := func(node string) OmegaMatcher {
		if node == m.holder || m.hasTunnels() {
			return throughHolder
		}
		return tank.BeDropped()
	}
	for _, node := range m.Nodes() {
		if !m.outageByNode[node].disablesPods {
			Expect(k.Connection("default/web-"+node, "ext", family)).To(from(node))
		}
	}
	if m.hasTunnels() {
		suite.ExpectEach(open, throughHolder)
	}
	extra := k.Connection(m.extraPod(), "ext:8080/udp", "sport=3100", family)
	if m.extraSelected {
		Expect(extra).To(from("n1"))
	} else {
		Expect(extra).To(tank.ArriveFrom("node/n1"))
	}
}

// bandwidth allows a burst of 220 packets of 10,000 bits, and then 50 such packets a second.
const bandwidth = "bandwidth: {rate: 500k, burst: 2200k}"

// checkBandwidth measures the burst and the rate of each Egress IP. Probes take no time in the simulator.
func (m *migration) checkBandwidth() {
	for _, family := range m.Families() {
		passed := func(pod, count string) int {
			return m.k.Connection(pod, "ext:8080/udp", "size=1250", count, family).Try().Verdicts["ok"]
		}
		Expect(passed("default/web-"+m.holder, "count=250")).To(BeNumerically("~", 220, 10))
		Expect(passed("default/other", "count=5")).To(Equal(5))
		m.k.Advance(time.Second)
		client := "default/web-n1"
		if !m.hasTunnels() {
			client = "default/web-" + m.holder
		}
		Expect(passed(client, "count=70")).To(BeNumerically("~", 50, 5))
	}
}

// startMigration starts a cluster with an Egress, and a selected Pod on each node.
func startMigration(v harness.Variant) *migration {
	k, replay := v.Start(quickTimers...)
	v.UseIPPools(k.Do(external))
	for _, node := range v.Nodes() {
		k.CreatePod("default/web-"+node, node, selected).LabelNode(node, egressNodeLabels)
	}
	pools, ips := v.AddExternalIPPools(k.UnlabelNode("n1", "egress"), "egress")
	spec := "externalIPPool: " + pools[0]
	if len(pools) > 1 {
		spec = "externalIPPools: [" + strings.Join(pools, ", ") + "]"
	}
	if v.Has(harness.Bandwidth) {
		spec += ", " + bandwidth
	}
	m := &migration{Variant: v, k: k, replay: replay, ips: ips, outageByNode: map[string]outage{}}
	m.publicHosts = v.AddPublicHosts(k)
	k.CreatePod("default/other", "n1").CreatePod(m.extraPod(), "n1")
	k.Apply(strings.Replace(web, "externalIPPool: pool", spec, 1))
	for _, family := range v.Families() {
		var open []tank.Socket
		if m.hasTunnels() {
			for _, to := range []string{"ext:8080/tcp", "ext:8080/udp"} {
				open = append(open, k.Connection("default/web-n1", to, "sport=3000", family).Open())
			}
		}
		m.open = append(m.open, open)
	}
	return m
}

// A move breaks the connections that are being opened at that moment, so the selected Pod may lose some. But no
// connection may leave with another address, and established connections must continue.
var _ = harness.Replays("Pods keep their Egress IP while it moves", func(v harness.Variant) {
	m := startMigration(v)
	withEgress := m.k.Connection("default/web-n1", "ext").Stream("every=500ms")
	without := m.k.Connection("default/other", "ext").Stream("every=500ms")

	changes := []func(){m.repair, m.repair, m.replacePod, func() { m.k.RestartAgent("n1") }}
	for _, o := range outages {
		changes = append(changes, m.takeOut(o))
	}
	m.check()
	m.replay.Play(m.check, changes...)

	if m.hasTunnels() {
		Expect(withEgress).To(tank.OnlyArriveFrom(m.ips[0]))
	} else {
		Expect(withEgress).To(tank.NeverArrive())
	}
	Expect(without).To(tank.ArriveFrom("node/n1"))
	if v.Has(harness.Bandwidth) {
		m.repair()
		m.check()
		m.checkBandwidth()
	}
})
