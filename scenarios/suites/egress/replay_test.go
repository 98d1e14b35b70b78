package egress

import (
	"fmt"
	"slices"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/scenarios/suites/internal/harness"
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
	k      *tank.Tank
	replay *suite.Replay

	holder        string   // the holder at the last check
	healthy       []string // the pool's nodes that have had no outage since the last check
	outageByNode  map[string]outage
	extra         int  // the numeric suffix of the extra Pod, which replacePod replaces
	extraSelected bool // whether the Egress selects the extra Pod
	open          []tank.Socket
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
	for _, node := range suite.Nodes() {
		if o, is := m.outageByNode[node]; is {
			By("repairing " + node)
			delete(m.outageByNode, node)
			o.end(m.k, node)
		}
	}
}

func (m *migration) extraPod() string { return fmt.Sprint("default/extra", m.extra) }

// replacePod replaces the extra Pod with a new Pod at the same address. The Egress selects the new Pod only if it did
// not select the old Pod.
func (m *migration) replacePod() {
	m.k.DeletePod(m.extraPod())
	m.extra++
	m.extraSelected = !m.extraSelected
	m.k.CreatePod(m.extraPod(), "n1", tank.Labels{"app": map[bool]string{true: "web", false: "other"}[m.extraSelected]},
		tank.PodIP("10.10.1.200"))
}

func (m *migration) check() {
	k := m.k
	m.healthy = slices.DeleteFunc(suite.Nodes()[1:], func(node string) bool { return m.outageByNode[node].name != "" })
	k.Advance(time.Second).SettleWithin(2 * time.Minute)
	inStatus := func() string { return statusNode(k) }
	Expect(inStatus).To(k.Within(failoverTimeout, BeElementOf(m.healthy)))
	k.Advance(arpContention).Settle()
	m.holder = inStatus()
	Expect(m.holder).To(BeElementOf(m.healthy))

	throughHolder := leaveVia(k, ip, m.holder)
	if len(k.Holders(ip)) > 1 { // the node of a dead agent answers ARP requests too, until the next announcement
		throughHolder = k.Within(arpContention, tank.Experience("source="+ip+" via="+m.holder))
	}
	for _, node := range suite.Nodes() {
		if !m.outageByNode[node].disablesPods {
			Expect(k.Connection("default/web-"+node, "ext")).To(throughHolder)
		}
	}
	suite.ExpectEach(m.open, throughHolder)
	source := map[bool]string{true: ip, false: "node/n1"}[m.extraSelected]
	Expect(k.Connection(m.extraPod(), "ext:8080/udp", "sport=3100")).To(tank.ArriveFrom(source))
}

// A move breaks the connections that are being opened at that moment, so the selected Pod may lose some. But no
// connection may leave with another address, and established connections must continue.
var _ = suite.Describe("Replay:", harness.Core, Label("replay"), SpecPriority(1), func() {
	It("Pods keep their Egress IP while it moves", func() {
		k := harness.Start(tank.Nodes(suite.Nodes()...), tank.With(quickTimers...)).Do(external)
		m := &migration{k: k, replay: suite.NewReplay(k), outageByNode: map[string]outage{}}
		for _, node := range suite.Nodes() {
			k.CreatePod("default/web-"+node, node, selected).LabelNode(node, egressNodeLabels)
		}
		k.UnlabelNode("n1", "egress").CreatePod("default/other", "n1").CreatePod(m.extraPod(), "n1").Apply(pool, web)
		m.open = openBoth(k, "default/web-n1", 3000)
		withEgress := k.Connection("default/web-n1", "ext").Stream("every=500ms")
		without := k.Connection("default/other", "ext").Stream("every=500ms")

		changes := []func(){m.repair, m.repair, m.replacePod, func() { k.RestartAgent("n1") }}
		for _, o := range outages {
			changes = append(changes, m.takeOut(o))
		}
		m.check()
		m.replay.Play(m.check, changes...)

		Expect(withEgress).To(tank.OnlyArriveFrom(ip))
		Expect(without).To(tank.ArriveFrom("node/n1"))
	})
})
