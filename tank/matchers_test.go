package tank_test

import (
	"fmt"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	"github.com/onsi/gomega/types"

	"towtank/tank"
)

// onlyPort opens one port of the Pods with the label app=db to all clients, and closes their other ports.
const onlyPort = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{ports: [{port: 5432}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: 10.96.0.54, selector: {app: db}, ports: [{port: 5432}]}
`

const undeclared = `
apiVersion: v1
kind: Pod
metadata: {name: undeclared, labels: {app: db}}
spec: {nodeName: n2, containers: [{name: db, image: db}]}
`

const noEgress = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: no-egress}
spec: {podSelector: {matchLabels: {app: closed}}, policyTypes: [Egress]}
`

func withClient(t tank.T) *tank.Tank {
	return tank.Start(t, tank.AutoSettle()).CreatePod("default/client", "n1")
}

// expectError expects a matcher to fail with both To and NotTo.
func expectError(t *testing.T, m types.GomegaMatcher, actual any, text string) {
	t.Helper()
	NewWithT(t).Expect(m.Match(actual)).Error().To(MatchError(ContainSubstring(text)))
}

func TestConnectionDialsTheOnlyPort(t *testing.T) {
	g := NewWithT(t)
	k := withClient(t).Apply(onlyPort, undeclared).Do("external ext serve=53/udp")
	k.CreatePod("default/db", "n2", tank.Labels{"app": "db"}, tank.TCP(5432), tank.PodIP("10.10.2.54"))
	for _, to := range []string{"default/db", "10.10.2.54", "default/undeclared", "10.96.0.54", "ext"} {
		c := k.Connection("default/client", to)
		g.Expect(c).To(tank.BeAnswered())
		g.Expect(c).NotTo(Or(tank.BeDropped(), tank.BeDenied(), tank.BeRejected()))
		g.Expect(c.Try().Verdict).To(Equal("ok"))
		g.Expect(c.Open()).To(tank.BeAnswered())
		g.Expect(c.Stream()).NotTo(tank.NeverArrive())
	}
	g.Expect(k.Connection("default/client", "default/db:8080")).To(tank.BeDenied())
	g.Expect(replay(t, k.Scenario())).To(ContainSubstring("arrived=0"))
}

func TestOneOfSeveralPortsMustBeNamed(t *testing.T) {
	k := withClient(t).Apply(onlyPort)
	k.CreatePod("default/db", "n2", tank.Labels{"app": "db"}, tank.TCP(5432), tank.TCP(9187))
	c := k.Connection("default/client", "default/db")
	for _, m := range []types.GomegaMatcher{
		tank.BeDropped(), tank.BeDenied(), tank.BeAnswered(), tank.BeRejected(), tank.Experience("drop"),
	} {
		expectError(t, m, c, "name one of them, as in default/db:5432/tcp")
	}
	stream := c.Stream()
	k.Advance(time.Second)
	expectError(t, tank.NeverArrive(), stream, "name one of them")
}

func TestNamesThatNothingCouldMatch(t *testing.T) {
	g := NewWithT(t)
	k := withClient(t).Apply(service())
	k.CreatePod("default/web", "n2", tank.Labels(web)).CreatePod("default/old", "n2", tank.Labels(web)).Settle()
	c := k.DeletePod("default/old").Connection("default/client", "svc/default/web")
	g.Expect(c).NotTo(tank.BeAnsweredBy("default/old"))
	for _, actual := range []any{c, c.Open()} {
		expectError(t, tank.BeAnsweredBy("default/wbe"), actual, "never been a Pod default/wbe")
		expectError(t, tank.BeAnsweredBy("default/old", "default/wbe"), actual, "never been a Pod default/wbe")
		expectError(t, tank.BeAnsweredBy("default/web:80"), actual, "does not listen on port 80")
		expectError(t, tank.Experience("backend!=default/wbe"), actual, "never been a Pod default/wbe")
		for _, source := range []string{"default/old", "node/n7", "ext"} {
			expectError(t, tank.ArriveFrom(source), actual, "cannot compare with "+source)
		}
		expectError(t, tank.ArriveFrom("default/wbe"), actual, "never been a Pod default/wbe")
		expectError(t, tank.ArriveFrom("egress/none"), actual, "never been an Egress none")
		expectError(t, tank.Experience("via=n7"), actual, "cannot compare with n7")
	}
	expectError(t, tank.BeSpreadOver("default/web", "default/wbe"), k.Connection("default/client", "svc/default/web",
		"count=5"), "never been a Pod default/wbe")
}

func TestAddressThatNothingHas(t *testing.T) {
	g := NewWithT(t)
	k := withClient(t).Apply(noEgress).CreatePod("default/closed", "n1", tank.Labels{"app": "closed"})
	for _, to := range []string{"10.10.2.99", "10.96.0.99:80", "192.0.2.1:443"} {
		c := k.Connection("default/client", to)
		for _, m := range []types.GomegaMatcher{tank.BeDropped(), tank.BeDenied(), tank.BeAnswered()} {
			expectError(t, m, c, "has had the address")
		}
		stream := c.Stream()
		k.Advance(time.Second)
		expectError(t, tank.NeverArrive(), stream, "has had the address")
		g.Expect(c).To(tank.Experience("drop"))
	}
	g.Expect(k.Connection("default/closed", "192.0.2.1:443")).To(And(tank.BeDropped(), tank.BeDenied()))
}

func TestOnlyAPolicyDenies(t *testing.T) {
	g := NewWithT(t)
	k := withClient(t).Apply(deployment(2), service(), noEgress)
	k.CreatePod("default/far", "n2").Apply(closed).AddExternal("ext")
	k.Patch("service", "default/web", `{"spec": {"type": "NodePort"}}`)
	g.Expect(k.Connection("default/client", "svc/default/web")).To(tank.BeDenied())
	g.Expect(k.Connection("default/client", "default/web-0")).To(tank.BeDenied())
	g.Expect(k.Connection("ext", "nodeport/n1/default/web")).To(tank.BeDenied())

	far := k.Connection("default/client", "default/far")
	m := tank.BeDenied()
	g.Expect(far).NotTo(m)
	k.PowerOff("n2")
	g.Expect(far).To(tank.BeDropped())
	g.Expect(m.Match(far)).To(BeFalse())
	g.Expect(m.FailureMessage(far)).To(And(ContainSubstring("no policy denies it"), ContainSubstring("n2 is off")))
}

// loggingT wraps a test and records its log.
type loggingT struct {
	*testing.T
	lines []string
}

func (l *loggingT) Logf(format string, args ...any) {
	l.lines = append(l.lines, fmt.Sprintf(format, args...))
}

func TestAutoSettle(t *testing.T) {
	restart := func(t tank.T, options ...tank.Option) tank.Stream {
		k := tank.Start(t, options...).Apply(fmt.Sprintf(restarted, "web", "{}")).CreatePod("default/client", "n1")
		stream := k.Settle().Connection("default/client", "svc/default/web").Stream()
		k.Advance(time.Second).Restart("deployment", "default/web")
		return stream
	}
	g := NewWithT(t)
	log := &loggingT{T: t}
	g.Expect(restart(log, tank.AutoSettle())).NotTo(tank.LoseNothing())
	g.Expect(log.lines).To(BeEmpty())
	g.Expect(failureOf(restart(log), tank.LoseNothing())).To(ContainSubstring("sent no packet after"))
	g.Expect(log.lines).To(ConsistOf(And(ContainSubstring("patch deployment"), ContainSubstring("AutoSettle"))))
}

func TestStreamsAreJudgedByEachConnection(t *testing.T) {
	g := NewWithT(t)
	k := withClient(t).Apply(deployment(2), service())
	stream := func(change func()) tank.Stream {
		s := k.Connection("default/client", "svc/default/web").Stream()
		k.Advance(time.Second)
		change()
		return s
	}
	nothing := func() {}
	g.Expect(stream(nothing)).To(tank.BeAnsweredBy("default/web-0", "default/web-1"))
	g.Expect(stream(nothing)).To(tank.ArriveFrom("default/client"))
	expectError(t, tank.BeAnsweredBy("default/web-0"), stream(nothing), "got default/web-1")
	expectError(t, tank.OnlyArriveFrom("node/n1"), stream(nothing), "want source=node/n1")
	expectError(t, tank.ArriveFrom("default/client"), stream(func() { k.RestartOVS("n1") }), "want lost=0")
	g.Expect(stream(func() { k.Apply(closed) })).To(tank.OnlyArriveFrom("default/client"))
	expectError(t, tank.OnlyArriveFrom("default/client"), stream(nothing), "connections arrived, so none was compared")
}

func TestBackendIsNotIgnored(t *testing.T) {
	t.Setenv("TOWTANK_BACKEND", "netns")
	e, g := &failingT{T: t}, NewWithT(t)
	g.Expect(func() { tank.Start(e) }).To(PanicWith(e))
	g.Expect(e.output).To(ContainSubstring(`TOWTANK_BACKEND is "netns"`))
}

func TestNoPortIsNeededIfAllAreDenied(t *testing.T) {
	g := NewWithT(t)
	k := withClient(t).Apply(onlyPort)
	k.CreatePod("default/db", "n2", tank.Labels{"app": "db"}, tank.TCP(3306), tank.TCP(9187))
	g.Expect(k.Connection("default/client", "default/db")).To(And(tank.BeDropped(), tank.BeDenied()))
}

// A Pod that declares no port listens on 8080, whichever port its probe uses.
func TestPortOfAProbeIsNotDialled(t *testing.T) {
	k := withClient(t).Apply(`
apiVersion: v1
kind: Pod
metadata: {name: web}
spec: {nodeName: n2, containers: [{name: web, image: web, readinessProbe: {tcpSocket: {port: 8081}}}]}
`)
	NewWithT(t).Expect(k.Connection("default/client", "default/web")).To(tank.BeAnsweredBy("default/web:8080"))
}

func TestStepsWithExpectationsSettleFirst(t *testing.T) {
	k := withClient(t).CreatePod("default/db", "n2", tank.Labels{"app": "db"}).Settle()
	k.Apply(onlyPort).Do("probe default/client -> default/db:8080 expect drop")
}

func TestSpreadNeedsSeveralConnections(t *testing.T) {
	k := withClient(t).Apply(service())
	k.CreatePod("default/a", "n2", tank.Labels(web)).CreatePod("default/b", "n2", tank.Labels(web))
	message := failureOf(k.Connection("default/client", "svc/default/web"), tank.BeSpreadOver("default/a", "default/b"))
	NewWithT(t).Expect(message).To(ContainSubstring("add an option such as count=30"))
}
