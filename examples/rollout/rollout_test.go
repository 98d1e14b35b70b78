// Package rollout tests whether a restart loses connections. The two charts differ only in a preStop hook.
package rollout

import (
	"os/exec"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/tank"
)

// restart installs a chart, and restarts its Deployment while a client keeps connecting.
func restart(t *testing.T, chart string) tank.Stream {
	manifests, err := exec.Command("helm", "template", chart).Output()
	if err != nil {
		t.Fatalf("helm template: %v", err)
	}
	k := tank.Start(t, tank.AutoSettle())
	k.Apply(manifests).CreatePod("default/client", "n1")
	stream := k.Connection("default/client", "svc/default/web").Stream()
	k.Restart("deployment", "default/web")
	return stream
}

func TestGracefulChartLosesNothing(t *testing.T) {
	NewWithT(t).Expect(restart(t, "graceful")).To(tank.LoseNothing())
}

// This test shows the failure that the test above would report for the chart without a preStop hook.
func TestAbruptChartFailsWithTheReason(t *testing.T) {
	stream := restart(t, "abrupt")
	matcher := tank.LoseNothing()
	g := NewWithT(t)
	g.Expect(matcher.Match(stream)).To(BeFalse())
	g.Expect(matcher.FailureMessage(stream)).To(ContainSubstring("containers[0].lifecycle.preStop"))
}
