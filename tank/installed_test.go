package tank_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	"sigs.k8s.io/yaml"

	"towtank/internal/agent/settings"
	"towtank/scenarios/lang"
	"towtank/tank"
)

func optionsOf(g Gomega, scenario string) lang.Options {
	f, err := lang.Parse("test.scenario", []byte(scenario))
	g.Expect(err).NotTo(HaveOccurred())
	return f.Options("sim")
}

func TestInstalledIsAsDocumented(t *testing.T) {
	g := NewWithT(t)
	var chart struct {
		Settings map[string]any
		OVS      struct{ Datapath string }
	}
	values, err := os.ReadFile("../deploy/chart/values.yaml")
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(yaml.Unmarshal(values, &chart)).To(Succeed())
	readme, err := os.ReadFile("../README.md")
	g.Expect(err).NotTo(HaveOccurred())
	const helm = "`helm install towtank deploy/chart -n kube-system --set ([^ `]+)`"
	command := regexp.MustCompile(helm).FindSubmatch(readme)
	g.Expect(command).To(HaveLen(2), "the README has no such helm command")

	// These agent defaults differ from the scenario defaults. The chart and the install command override them.
	var defaults settings.File[string]
	documented := map[string]any{"proxyAll": defaults.ProxyAll, "leaveOnStop": defaults.LeaveOnStop}
	documented["networkPolicy"] = "off"
	documented["datapath"] = map[string]string{"system": "kernel", "netdev": "userspace"}[chart.OVS.Datapath]
	renamed := strings.NewReplacer("trafficMode", "traffic", "tunnelType", "tunnel")
	for key, value := range chart.Settings {
		if list, is := value.([]any); !is || len(list) > 0 {
			documented[renamed.Replace(key)] = value
		}
	}
	for set := range strings.SplitSeq(string(command[1]), ",") {
		key, value, _ := strings.Cut(strings.TrimPrefix(set, "settings."), "=")
		documented[renamed.Replace(key)] = value
	}
	line := "option"
	for key, value := range documented {
		line += fmt.Sprintf(" %s=%v", key, value)
	}
	g.Expect(optionsOf(g, tank.Start(t, tank.Installed()).Scenario())).To(Equal(optionsOf(g, line+"\nnodes n1\n")))
}

func TestWithOverridesInstalled(t *testing.T) {
	g := NewWithT(t)
	o := optionsOf(g, tank.Start(t, tank.With("ip=dual proxyAll=true"), tank.Installed()).Scenario())
	g.Expect([]any{o.ProxyAll, o.StrictEgress, o.IP}).To(HaveExactElements(true, true, "dual"))
}
