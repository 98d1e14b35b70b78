package tank_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	"sigs.k8s.io/yaml"

	recommended "towtank/internal/agent/defaults"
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
	k := tank.Start(t, tank.Installed(), tank.With("defaults="+recommended.Latest))
	g.Expect(optionsOf(g, k.Scenario())).To(Equal(optionsOf(g, line+"\nnodes n1\n")))
}

func TestInstalledKeepsItsDefaults(t *testing.T) {
	g := NewWithT(t)
	o := optionsOf(g, tank.Start(t, tank.Installed()).Scenario())
	g.Expect(o.Defaults).To(Equal("0.5"))
	g.Expect(o.AgentGrace).To(BeZero())
}

func TestAgentGraceOption(t *testing.T) {
	g := NewWithT(t)
	for options, want := range map[string]time.Duration{
		"option agentGrace=90s":             90 * time.Second,
		"option defaults=0.5":               0,
		"option defaults=0.6":               5 * time.Minute,
		"option agentGrace=0s defaults=0.6": 0,
	} {
		g.Expect(optionsOf(g, options+"\nnodes n1\n").AgentGrace).To(Equal(want), options)
	}
}

func TestWithOverridesInstalled(t *testing.T) {
	g := NewWithT(t)
	o := optionsOf(g, tank.Start(t, tank.With("ip=dual proxyAll=true"), tank.Installed()).Scenario())
	g.Expect([]any{o.ProxyAll, o.StrictEgress, o.IP}).To(HaveExactElements(true, true, "dual"))
}
