package tank_test

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/tank"
)

// The saved scenario has one loop for each wait, and fails at the line that the matcher's message names.
func TestFailedWithinSavesAShortScenario(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	g := NewWithT(t)
	k := withEgress(t, tank.Seed(7))
	g.Expect(k.Address(egressIP)).To(k.Throughout(30*time.Second, tank.BeHeldBy("n2")))
	message := failureOf(k.Connection("default/a", "ext"), k.Within(10*time.Second, tank.BeRejected()))

	command := regexp.MustCompile(`towtank view --seed 7 (\S+)\n`).FindStringSubmatch(k.Report())
	g.Expect(command).To(HaveLen(2))
	saved, err := os.ReadFile(command[1])
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(string(saved)).To(ContainSubstring("for attempt in 1..120 {\n  advance 250ms\n}\n"))
	g.Expect(strings.Count(string(saved), "advance")).To(Equal(2))
	failedLine, _, _ := strings.Cut(strings.TrimPrefix(message, "After 10s: "), "\n")
	g.Expect(failedLine).To(HavePrefix("test.scenario:"))
	g.Expect(replay(t, string(saved))).To(ContainSubstring(failedLine))
}

func TestAddressOfAnEgress(t *testing.T) {
	g := NewWithT(t)
	k := withEgress(t)
	g.Expect(k.Address("egress/all")).To(tank.BeHeldBy("n2"))
	k.UnlabelNode("n2", "egress").UnlabelNode("n3", "egress")
	g.Expect(k.Address("egress/all")).To(tank.BeHeldBy())
}

func TestReportSaysIfTheScenarioLacksTheFailure(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	const hint = "No step of this scenario has failed"
	g := NewWithT(t)
	k := withEgress(t)
	c := k.Connection("default/a", "ext")
	g.Expect(c).NotTo(tank.BeRejected())
	g.Expect(failureOf(c, Not(tank.BeAnswered()))).NotTo(BeEmpty())
	g.Expect(k.Report()).To(ContainSubstring(hint))
	g.Expect(failureOf(c, tank.BeRejected())).NotTo(BeEmpty())
	g.Expect(k.Report()).NotTo(ContainSubstring(hint))
}

func TestReportAdvisesToWaitForAFailover(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	g := NewWithT(t)
	k := withEgress(t).Settle().PowerOff("n2")
	g.Expect(k.Report()).To(ContainSubstring("has not waited since n2"))
	g.Expect(k.Advance(time.Second).Report()).NotTo(ContainSubstring("has not waited"))
}

func withNodePort(t *testing.T, options ...tank.Option) *tank.Tank {
	return withEgress(t, options...).CreatePod("default/web", "n1", tank.Labels{"app": "web"}).Apply(`
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080}]}`)
}

func TestNodePortIsClosedIfTheTestTurnsProxyAllOff(t *testing.T) {
	g := NewWithT(t)
	k := withNodePort(t, tank.With("proxyAll=false"))
	c := k.Connection("ext", "nodeport/n1/default/web")
	g.Expect(c).NotTo(tank.BeAnswered())
	g.Expect(failureOf(c, tank.BeAnswered())).To(ContainSubstring("proxyAll=true"))
	stream := c.Stream("every=200ms")
	k.Advance(time.Second)
	g.Expect(stream).To(tank.NeverArrive())
}

func TestNodePortWithoutKubeProxyProvesNothing(t *testing.T) {
	k := withNodePort(t)
	c := k.Connection("ext", "nodeport/n1/default/web")
	expectError(t, tank.BeAnswered(), c, "proxyAll=true")
	expectError(t, tank.BeDropped(), c, "proxyAll=true")
	stream := c.Stream("every=200ms")
	k.Advance(time.Second)
	expectError(t, tank.NeverArrive(), stream, "proxyAll=true")
	NewWithT(t).Expect(c).To(tank.BeRejected())
	expectError(t, tank.BeAnswered(), k.Connection("ext", "n1:30080"), "write node/n1")
}

func TestEgressWithoutAnAddressGivesTheReason(t *testing.T) {
	k := withEgress(t).Apply(`
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: typo}
spec: {appliedTo: {}, externalIPPool: pol}`)
	expectError(t, tank.ArriveFrom("egress/typo"), k.Connection("default/a", "ext"), "pool pol does not exist")
}
