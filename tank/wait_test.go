package tank_test

import (
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/tank"
)

const egressIP = "172.18.0.50"

const pooledEgress = `
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}], nodeSelector: {matchLabels: {egress: "yes"}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: all}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool}
`

// withEgress returns a cluster whose Egress IP is on n2, and may move to n3.
func withEgress(t tank.T, options ...tank.Option) *tank.Tank {
	mayHold := tank.Labels{"egress": "yes"}
	options = append(options, tank.Nodes("n1", "n2", "n3"), tank.Installed(), tank.AutoSettle())
	k := tank.Start(t, options...).AddExternal("ext")
	return k.CreatePod("default/a", "n1").LabelNode("n2", mayHold).Apply(pooledEgress).Settle().LabelNode("n3", mayHold)
}

// failureOf returns the message with which a matcher fails.
func failureOf(actual any, m OmegaMatcher) (message string) {
	NewGomega(func(text string, _ ...int) { message = text }).Expect(actual).To(m)
	return message
}

func TestWithinAndThroughout(t *testing.T) {
	g := NewWithT(t)
	k := withEgress(t)
	outside := k.Connection("default/a", "ext")
	g.Expect(k.Address(egressIP)).To(k.Throughout(time.Minute, tank.BeHeldBy("n2")))

	k.PowerOff("n2")
	g.Expect(outside).NotTo(k.Within(100*time.Millisecond, tank.BeAnswered()))
	g.Expect(outside).To(k.Within(30*time.Second, tank.Experience("via=n3")))
	g.Expect(replay(t, k.Scenario())).To(BeEmpty())

	k.KillAgent("n3").PowerOn("n2") // n3 keeps the address for agentGrace
	holders := func() []string { return k.Holders(egressIP) }
	g.Expect(failureOf(holders, k.Throughout(6*time.Minute, ConsistOf("n3")))).
		To(MatchRegexp(`^After 4m[\d.]+s: `))
	g.Expect(failureOf(outside.Stream(), k.Within(time.Second, tank.LoseNothing()))).To(ContainSubstring("Advance"))
}

func TestThroughoutRefusesASnapshot(t *testing.T) {
	g := NewWithT(t)
	k := withEgress(t)
	g.Expect(k.Throughout(time.Second, ConsistOf("n2")).Match(k.Holders(egressIP))).Error().
		To(MatchError(ContainSubstring("pass a function")))
}

func TestFailuresExplainTheHolder(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // for the saved scenario
	g := NewWithT(t)
	k := withEgress(t)
	g.Expect(failureOf(k.Address(egressIP), tank.BeHeldBy("n3"))).To(ContainSubstring("present holder keeps"))
	g.Expect(replay(t, k.Scenario())).To(ContainSubstring("Egress all has 172.18.0.50 from pool pool"))
	g.Expect(failureOf(k.Address(egressIP), Not(tank.BeHeldBy("n9")))).To(ContainSubstring("never been a node n9"))

	k.AnnotateNode("n2", "node.antrea.io/max-egress-ips", "0")
	g.Expect(k.Holder(egressIP)).To(Equal("n3"))
	g.Expect(k.Report()).To(HavePrefix("172.18.0.50 is on n3. "))
	g.Expect(k.Report()).To(ContainSubstring("Node n2 has the annotation"))
	g.Expect(k.UnannotateNode("n2", "node.antrea.io/max-egress-ips").Report()).To(HavePrefix("To replay"))
}

func TestAgentLog(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // for the saved scenario
	g := NewWithT(t)
	k := tank.Start(t, tank.AutoSettle())
	k.InjectFault("n2", tank.Fault{Operation: "switch"}).CreatePod("default/a", "n2").Settle()
	const refusal = `(?m)^ +\d+\.\d+s n2 E .*Failed to apply datapath object`
	g.Expect(k.AgentLog("n2")).To(MatchRegexp(refusal))
	g.Expect(k.AgentLog("n1")).NotTo(MatchRegexp("refused|Failed to apply"))
	g.Expect(k.Report()).To(MatchRegexp(refusal + `(?s:.*)To replay`))
}

// The Ginkgo suites cover the other life-cycle methods.
func TestFillConntrack(t *testing.T) {
	g := NewWithT(t)
	k := withEgress(t)
	g.Expect(k.FillConntrack("n1", 300_000).Connection("default/a", "ext")).To(tank.BeDropped())
	g.Expect(k.FillConntrack("n1", 0).Connection("default/a", "ext")).To(tank.BeAnswered())
}
