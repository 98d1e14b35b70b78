package settings

import (
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/config"
)

func parseAndValidate(file string) error {
	s, err := Parse([]byte(file))
	if err != nil {
		return err
	}
	return s.Validate()
}

func TestWrongTypes(t *testing.T) {
	for file, want := range map[string]string{
		"failback: ture":          `setting failback: found "ture", want true or false, for example failback: false`,
		"strictEgress: ture":      `setting strictEgress: found "ture", want true or false`,
		`mtu: "1450"`:             `setting mtu: found "1450", want a whole number, for example mtu: 1400`,
		"exceptCIDRs: 10.0.0.0/8": `setting exceptCIDRs: found "10.0.0.0/8", want a list of CIDRs`,
		"exceptCIDRs: [10.0.0.1]": `setting exceptCIDRs: found ["10.0.0.1"], want a list of CIDRs`,
		"flowLog: off\nmtu: 1.5":  "setting mtu: found 1.5",
		"auditEvery: 60":          `auditEvery "60": want a duration of 1s or more, for example auditEvery: 5m`,
		"agentGrace: 60":          "for example agentGrace: 90s",
		"mtu=1400":                `found "mtu=1400", want one setting on each line`,
	} {
		NewWithT(t).Expect(parseAndValidate(file)).To(MatchError(ContainSubstring(want)))
	}
}

func TestEverySettingHasAValidExample(t *testing.T) {
	g := NewWithT(t)
	for _, name := range names() {
		err := parseAndValidate(name + ": {a: b}")
		g.Expect(err).To(MatchError(HavePrefix("setting " + name + ": ")))
		_, example, _ := strings.Cut(err.Error(), "for example ")
		g.Expect(example).To(HavePrefix(name + ": "))
		g.Expect(parseAndValidate(example)).To(Succeed(), "correct the Example of %s", name)
	}
}

func TestKubeProxyStaysBesideAServiceProxyName(t *testing.T) {
	g := NewWithT(t)
	s := &config.Settings{ProxyAll: true}
	g.Expect(s.ReplacesKubeProxy()).To(BeTrue())
	s.ServiceProxyName = "towtank"
	g.Expect(s.ReplacesKubeProxy()).To(BeFalse())
}
