package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// egressCluster returns a cluster with the Egress web, whose pool selects n2 and n3, and with its Pod on n1.
func egressCluster(t *testing.T, o Options) *World {
	g := NewWithT(t)
	w, err := New(o)
	g.Expect(err).NotTo(HaveOccurred())
	for _, name := range []string{"n1", "n2", "n3"} {
		g.Expect(w.AddNode(name)).NotTo(BeNil())
	}
	settle(t, w)
	for _, name := range []string{"n2", "n3"} {
		g.Expect(w.Kube.ChangeLabels("Node", "", name, map[string]string{"egress": "yes"}, nil)).To(Succeed())
	}
	pod(t, w, "default", "client", "n1", map[string]string{"app": "web"})
	settle(t, w)
	g.Expect(w.Kube.Apply([]byte(egressYAML), "egress.yaml")).Error().NotTo(HaveOccurred())
	settle(t, w)
	return w
}

func egressStatus(w *World) v1beta1.EgressStatus {
	return w.Kube.List(kube.KindEgress)[0].(*v1beta1.Egress).Status
}

// The log and the Events give the reason for a failover, a failback and a planned move. None of them is an error.
func TestLogExplainsMoves(t *testing.T) {
	g := NewWithT(t)
	var log strings.Builder
	w := egressCluster(t, optionsWith(func(o *Options) {
		o.AgentLog = func(e LogEntry) { fmt.Fprintln(&log, e) }
		o.Failback = true
	}))
	g.Expect(egressStatus(w).EgressNode).To(Equal("n3"))
	g.Expect(w.Kube.ChangeLabels("Node", "", "n3", nil, []string{"egress"})).To(Succeed())
	settle(t, w)
	g.Expect(w.Kube.ChangeLabels("Node", "", "n3", map[string]string{"egress": "yes"}, nil)).To(Succeed())
	settle(t, w)
	w.NodeDown(w.Node("n3"), false)
	g.Expect(w.Advance(20 * time.Second)).To(Succeed())

	const address = ` address" address="172.18.0.50" object="egress/web" reason=`
	for _, line := range []string{
		`n1 I "Added Pod" pod="default/client"`,
		`n3 I "Took` + address + `"no node held it"`,
		`n3 I "Released` + address + `"its pool did not select node n3"`,
		`n3 I "Took` + address + `"it was on node n2, and failback preferred node n3"`,
		`n2 I "Released` + address + `"node n3 has taken it over"`,
		`n2 I "Lost member" node="n3" reason=`,
		`n2 I "Took` + address + `"node n3 did not answer"`,
	} {
		g.Expect(strings.Count(log.String(), line)).To(Equal(1), "%s in\n%s", line, &log)
	}
	g.Expect(log.String()).NotTo(ContainSubstring(` E "`))
	g.Expect(w.Kube.Events(kube.KindEgress, "", "web")).To(ContainElements(
		HaveField("Message", HaveSuffix("from Node n3; its pool did not select node n3")),
		HaveField("Message", HaveSuffix("to Node n3; it was on node n2, and failback preferred node n3")),
		HaveField("Message", HaveSuffix("to Node n2; node n3 did not answer"))))
}

func TestLogNamesTheGrace(t *testing.T) {
	g := NewWithT(t)
	var log strings.Builder
	w := egressCluster(t, optionsWith(func(o *Options) {
		o.AgentLog = func(e LogEntry) { fmt.Fprintln(&log, e) }
	}))
	g.Expect(w.AgentOp(w.Node("n3"), "kill")).To(Succeed())
	g.Expect(w.Advance(time.Minute)).To(Succeed())
	g.Expect(log.String()).To(MatchRegexp(`n2 I "Lost member" node="n3" reason=.*keeps its addresses.*agentGrace`))
}

// In hybrid mode, Pods of one subnet need no tunnel, so the agents are ready. Only the Egress can show the fault.
func TestEgressReportsTunnelsThatLeadNowhere(t *testing.T) {
	g := NewWithT(t)
	noTunnel := ContainElement(And(
		HaveField("Reason", "NoTunnel"), HaveField("Message", ContainSubstring("no bridge of Open vSwitch"))))
	w := egressCluster(t, optionsWith(func(o *Options) {
		o.TrafficMode = "hybrid"
		o.PlainUplinks = true
	}))
	g.Expect(egressStatus(w).Conditions).To(noTunnel)
	g.Expect(w.Kube.Events(kube.KindEgress, "", "web")).To(noTunnel)

	w = egressCluster(t, optionsWith(func(o *Options) { o.TrafficMode = "hybrid" }))
	g.Expect(egressStatus(w).Conditions).NotTo(noTunnel)
}

// With one pool for each zone, the condition of each address has its own holder's report.
func TestSplitEgressReportsItsSubnets(t *testing.T) {
	g := NewWithT(t)
	w := egressCluster(t, optionsWith())
	g.Expect(w.Kube.Apply([]byte(`
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: far}
spec:
  ipRanges: [{start: 192.0.2.50, end: 192.0.2.50}]
  nodeSelector: {matchExpressions: [{key: egress, operator: DoesNotExist}]}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: both}
spec: {appliedTo: {podSelector: {}}, externalIPPools: [pool, far]}
`), "zones.yaml")).Error().NotTo(HaveOccurred())
	settle(t, w)
	g.Expect(egressStatus(w).Conditions).To(ContainElements(
		And(HaveField("Type", BeEquivalentTo("Address/172.18.0.51")), HaveField("Warning", "")),
		And(HaveField("Type", BeEquivalentTo("Address/192.0.2.50")), HaveField("Warning", "OutsideSubnet"))))
}

func TestLogNamesWhatCNIGCRemoves(t *testing.T) {
	var log strings.Builder
	w := egressCluster(t, optionsWith(func(o *Options) {
		o.AgentLog = func(e LogEntry) { fmt.Fprintln(&log, e) }
	}))
	loopOf(w.Node("n1").agent).Handle(&boundary.CNIRequest{
		Verb: boundary.CNIGC, Network: "towtank", Reply: func(boundary.CNIReply) {},
	})
	NewWithT(t).Expect(log.String()).To(MatchRegexp(`"Removing a Pod's interface" pod="default/client" .*CNI GC`))
}
