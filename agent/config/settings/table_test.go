package settings_test

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/agent/config/settings/settingstest"
	"towtank/scenarios/lang"
)

func TestEachFieldHasItsRow(t *testing.T) {
	g := NewWithT(t)
	var values config.Settings
	var fields []any
	for field, value := range reflect.ValueOf(&values).Elem().Fields() {
		i := slices.IndexFunc(settings.Table, func(s settings.Setting) bool {
			return strings.EqualFold(s.Name, field.Name)
		})
		g.Expect(i).To(BeNumerically(">=", 0), "the field %s needs a row in Table", field.Name)
		g.Expect(settings.Table[i].Field(&values)).To(BeIdenticalTo(value.Addr().Interface()), field.Name)
		fields = append(fields, field)
	}
	g.Expect(settings.Table).To(HaveLen(len(fields)))
}

func TestEachSettingIsDescribed(t *testing.T) {
	for _, s := range settings.Table {
		t.Run(s.Name, func(t *testing.T) {
			g := NewWithT(t)
			g.Expect(s.Description).NotTo(BeEmpty(), "Description")
			g.Expect(s.Simulation).NotTo(BeZero(), "decide in the field Simulation whether the tank honours it")
			g.Expect(s.Assumption == "").To(Equal(s.Simulation == settings.Simulated),
				"Assumption must say what the tools do instead, unless they honour the setting")
			file, _ := settingstest.Changed(t, &s, s.AgentDefault())
			g.Expect(s.Value(file)).To(BeAssignableToTypeOf(s.AgentDefault()), "Type or Default does not fit the field")
			g.Expect(s.Value(file)).NotTo(Equal(s.AgentDefault()), "Example must differ from Default")
		})
	}
}

// The table's defaults must be those that the agent and scenarios fill in.
func TestDefaultsAreInEffect(t *testing.T) {
	g := NewWithT(t)
	agent := config.Config{}
	agent.Defaults()
	agent.MTU = 0 // it is computed
	agent.MinDomainTTL = agent.ShortestDomainTTL()
	agent.DomainRepliesPerSecond = agent.DomainReplies()
	scenario := lang.DefaultOptions()
	for _, s := range settings.Table {
		if !reflect.ValueOf(s.Field(&agent.Settings)).Elem().IsZero() {
			g.Expect(s.Value(&agent.Settings)).To(Equal(s.AgentDefault()), s.Name)
		}
		if s.Name != "serviceCIDRs" { // the tank has networks of its own
			g.Expect(s.Value(&scenario.Settings)).To(Equal(s.TankDefault()), s.Name)
		}
	}
}

func TestAgentEnforcesTheLimits(t *testing.T) {
	g := NewWithT(t)
	validate := func(name string, value any) error {
		file, err := settings.Parse(fmt.Appendf(nil, "%s: %#v", name, value))
		if err != nil {
			return err
		}
		return file.Validate()
	}
	for _, s := range settings.Table {
		switch s.Type.Kind {
		case settings.Number:
			g.Expect(validate(s.Name, s.Type.Min)).To(Succeed())
			g.Expect(validate(s.Name, s.Type.Max)).To(Succeed())
			g.Expect(validate(s.Name, s.Type.Max+1)).To(MatchError(ContainSubstring(s.Name)))
			g.Expect(validate(s.Name, -1)).To(MatchError(ContainSubstring(s.Name)))
		case settings.Duration:
			g.Expect(validate(s.Name, "1s")).To(Succeed())
			g.Expect(validate(s.Name, "999ms")).To(MatchError(ContainSubstring(s.Name)))
			g.Expect(validate(s.Name, "0s") == nil).To(Equal(s.Type.CanBeOff), s.Name)
		case settings.Choice, settings.Text:
			g.Expect(validate(s.Name, "no such/word")).To(MatchError(ContainSubstring(s.Name)))
		}
	}
}

// A support bundle stores an agent's configuration as JSON.
func TestStoredConfigKeepsEachSetting(t *testing.T) {
	for _, s := range settings.Table {
		g := NewWithT(t)
		values, _ := settingstest.Changed(t, &s, s.AgentDefault())
		data, err := json.Marshal(config.Config{Settings: *values})
		g.Expect(err).NotTo(HaveOccurred())
		var stored config.Config
		g.Expect(json.Unmarshal(data, &stored)).To(Succeed())
		g.Expect(stored.Settings).To(Equal(*values), s.Name)
	}
}

func TestScenariosAcceptTheAgentsNames(t *testing.T) {
	for _, s := range settings.Table {
		t.Run(s.Name, func(t *testing.T) {
			g := NewWithT(t)
			file, _ := settingstest.Changed(t, &s, s.TankDefault())
			for _, name := range []string{s.Name, s.OptionName()} {
				text := fmt.Sprintf("option %s=%s\nnodes n1\n", name, settings.Format(s.Value(file)))
				f, err := lang.Parse("test.scenario", []byte(text))
				if s.Simulation == settings.NotSimulated {
					g.Expect(err).To(MatchError(ContainSubstring("not simulated")))
					continue
				}
				g.Expect(err).NotTo(HaveOccurred())
				options := f.Options("sim")
				if s.Name == "serviceCIDRs" {
					options.ServiceCIDRs = options.ServiceCIDRs[:1] // the other family keeps its default
				}
				g.Expect(s.Value(&options.Settings)).To(Equal(s.Value(file)))
				g.Expect(f.Sets(s.Name) && f.Sets(s.OptionName())).To(BeTrue())
				g.Expect(string(f.Format())).To(HavePrefix("option " + name + "="))
			}
		})
	}
	_, err := lang.Parse("test.scenario", []byte("option traffic=hybrid trafficMode=encap\nnodes n1\n"))
	NewWithT(t).Expect(err).To(MatchError(ContainSubstring("trafficMode is set twice")))
}

func TestChangesKeepWhatIsTurnedOff(t *testing.T) {
	options := lang.DefaultOptions()
	options.StrictEgress = false
	options.AgentGrace = 0
	NewWithT(t).Expect(settings.Changes(&options.Settings)).To(Equal(map[string]any{
		"serviceCIDRs": options.ServiceCIDRs,
		"proxyAll":     true,
		"strictEgress": false,
		"agentGrace":   "0s",
	}))
}

// These values decide whether packets leak or pass, so they are spelled out here and not read from the table.
func TestEmptyFileIsSafe(t *testing.T) {
	for _, text := range []string{"", "# nothing\n", "networkPolicy:\nstrictEgress:\nagentGrace:\n"} {
		g := NewWithT(t)
		file, err := settings.Parse([]byte(text))
		g.Expect(err).NotTo(HaveOccurred())
		agent := file.Settings
		g.Expect(agent.AgentGrace).To(Equal(5 * time.Minute))
		g.Expect(agent.NetworkPolicy).To(Equal("enforce"))
		g.Expect([]bool{
			agent.StrictEgress, !agent.Failback, agent.HostRulesFirst, agent.UntrackedGossip, agent.ResolveNames,
			agent.RemoveKubeProxyRules, !agent.LeaveOnStop,
		}).To(HaveEach(true))
	}
}

func TestParseLenient(t *testing.T) {
	g := NewWithT(t)
	file, ignored := settings.ParseLenient([]byte(`{strictEgress: false, mtu: 7, later: 1, ` +
		"exceptCIDRs: 3, noSNAT: true, trafficMode: noEncap, networkPolicy: off}"))
	g.Expect(ignored).To(Equal([]string{"exceptCIDRs", "later", "mtu"}))
	g.Expect(file.Validate()).To(Succeed())
	g.Expect([]any{file.FastPath, file.StrictEgress, file.NoSNAT, file.NetworkPolicy}).To(
		HaveExactElements(true, false, true, "off"))
}
