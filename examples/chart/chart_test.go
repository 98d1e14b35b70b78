// Package chart tests a Helm chart in the tank: no cluster, no container, and under a second.
package chart

import (
	"os/exec"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/tank"
)

// install starts a tank, applies the chart, and creates a Pod that does not belong to the chart.
func install(t *testing.T, values ...string) *tank.Tank {
	manifests, err := exec.Command("helm", append([]string{"template", "shop"}, values...)...).Output()
	if err != nil {
		t.Fatalf("helm template: %v", err)
	}
	k := tank.Start(t, tank.AutoSettle())
	return k.Apply(manifests).CreatePod("default/stranger", "n1")
}

func TestOnlyWebReachesTheDatabase(t *testing.T) {
	g := NewWithT(t)
	k := install(t)
	g.Expect(k.Connection("default/stranger", "svc/default/web")).To(tank.BeAnswered())
	g.Expect(k.Connection("default/web-0", "svc/default/db")).To(tank.BeAnsweredBy("default/db-0:5432"))
	g.Expect(k.Connection("default/stranger", "svc/default/db")).To(tank.BeDenied())
}

func TestValues(t *testing.T) {
	g := NewWithT(t)
	k := install(t, "--set", "replicas=3,networkPolicy=false")
	g.Expect(k.Connection("default/stranger", "svc/default/web", "count=50").Try().Backends).To(HaveLen(3))
	g.Expect(k.Connection("default/stranger", "svc/default/db")).To(tank.BeAnswered())
}
