package tank_test

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"testing"

	. "github.com/onsi/gomega"
	"sigs.k8s.io/yaml"

	"towtank/agent/config/settings"
	"towtank/scenarios/lang"
	"towtank/tank"
)

func optionsOf(g Gomega, scenario string) lang.Options {
	f, err := lang.Parse("test.scenario", []byte(scenario))
	g.Expect(err).NotTo(HaveOccurred())
	return f.Options("sim")
}

// differencesFromChart has each setting in which a simulated cluster differs from a plain helm install, with the
// reason.
var differencesFromChart = map[string]string{
	"proxyAll":     "no kube-proxy runs in the simulator; Installed turns the setting off",
	"serviceCIDRs": "the simulated API server has no ServiceCIDR objects from which the agents could read them",
}

func TestSimulatedClusterIsTheChart(t *testing.T) {
	g := NewWithT(t)
	var chart struct {
		Settings json.RawMessage
		OVS      struct{ Datapath string }
	}
	values, err := os.ReadFile("../deploy/chart/values.yaml")
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(yaml.Unmarshal(values, &chart)).To(Succeed())
	installed, err := settings.Parse(chart.Settings)
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(settings.Changes(&installed.Settings)).To(BeEmpty(),
		"an agent without a settings file must behave like the chart's")
	g.Expect(os.ReadFile("../README.md")).To(ContainSubstring("`helm install towtank deploy/chart -n kube-system`"))

	simulated := optionsOf(g, tank.Start(t).Scenario())
	differences := settings.Changes(&simulated.Settings)
	g.Expect(slices.Sorted(maps.Keys(differences))).To(Equal(slices.Sorted(maps.Keys(differencesFromChart))))
	g.Expect([]string{simulated.Datapath, chart.OVS.Datapath}).To(HaveExactElements(lang.Kernel, "system"))
	g.Expect(optionsOf(g, tank.Start(t, tank.Installed()).Scenario()).ProxyAll).To(BeFalse())
}

func TestWithOverridesInstalled(t *testing.T) {
	g := NewWithT(t)
	o := optionsOf(g, tank.Start(t, tank.With("ip=dual proxyAll=true"), tank.Installed()).Scenario())
	g.Expect([]any{o.ProxyAll, o.StrictEgress, o.IP}).To(HaveExactElements(true, true, "dual"))
}
